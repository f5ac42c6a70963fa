//! Asks nodes whether they are ready: `GET /readyz`.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use tokio::time::sleep;
use tristream_cli::http::{Limits, request};

use crate::cli::security::is_enforced;

/// Pause between two checks of all nodes.
const STEP: Duration = Duration::from_millis(50);
const LIMITS: Limits = Limits::new(Duration::from_secs(1), 4096);

/// Returns when all addresses answer 200 in the same check, and the nodes in the `secured`
/// directories enforce.
pub(super) async fn all_ready(addresses: &[String], secured: &[PathBuf]) {
    while !not_ready(addresses).await.is_empty() || !secured.iter().all(|dir| is_enforced(dir)) {
        sleep(STEP).await;
    }
}

/// The indexes of those addresses that do not answer 200, and what they say instead.
pub(super) async fn not_ready(addresses: &[String]) -> Vec<(usize, String)> {
    let troubles = futures::future::join_all(addresses.iter().map(|address| trouble(address)));
    troubles.await.into_iter().enumerate().filter_map(|(at, why)| Some((at, why?))).collect()
}

/// Why the node is not ready, in its own words; `None` if it is.
async fn trouble(address: &str) -> Option<String> {
    match request(address, Request::get("/readyz"), Bytes::new(), LIMITS).await {
        Ok((StatusCode::OK, _)) => None,
        Ok((_, body)) if body.trim_ascii().is_empty() => Some("it gives no reason".to_owned()),
        Ok((_, body)) => Some(String::from_utf8_lossy(body.trim_ascii()).into_owned()),
        Err(error) => Some(format!("{error:#}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_cluster_is_ready_when_all_are() {
        let good = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let bad = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let gone = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = |l: &TcpListener| l.local_addr().expect("bound").to_string();
        let addresses = [address(&good), address(&bad), address(&gone)];
        drop(gone);
        let answer = async |listener: &TcpListener, status: &str| {
            loop {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let _ = stream.read(&mut [0; 1024]).await;
                let text = format!("HTTP/1.1 {status}\r\n\r\nput=no: starting\n");
                let _ = stream.write_all(text.as_bytes()).await;
            }
        };
        let asked = async {
            let late = not_ready(&addresses).await;
            assert_eq!(late.iter().map(|(at, _)| *at).collect::<Vec<_>>(), [1, 2]);
            assert_eq!(late[0].1, "put=no: starting");
            all_ready(&addresses[..1], &[]).await;
        };
        tokio::select! {
            () = asked => {}
            () = answer(&good, "200 OK") => {}
            () = answer(&bad, "503 Service Unavailable") => {}
        }
    }
}
