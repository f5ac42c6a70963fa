//! An HTTP server on loopback that accepts every request, as a Firehose endpoint and as the Invoke
//! URL of a function.
//!
//! Must not parse a body, so that its own build does not matter.

use std::net::SocketAddr;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Serves until it is dropped.
pub(super) struct Receiver {
    address: SocketAddr,
    _serving: JoinSet<()>,
}

impl Receiver {
    pub(super) async fn start() -> anyhow::Result<Receiver> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;

        let mut serving = JoinSet::new();
        serving.spawn(serve(listener));
        Ok(Receiver { address, _serving: serving })
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/", self.address)
    }
}

async fn serve(listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let stream = TokioIo::new(stream);
        connections.spawn(http1::Builder::new().serve_connection(stream, service_fn(accept)));
    }
}

async fn accept(request: Request<Incoming>) -> anyhow::Result<Response<String>> {
    let id = request.headers().get("x-amz-firehose-request-id");
    let id = id.map(|id| id.to_str()).transpose()?;
    let body = json!({"requestId": id, "timestamp": 0}).to_string();

    request.into_body().collect().await?;
    Ok(Response::builder().header("content-type", "application/json").body(body)?)
}
