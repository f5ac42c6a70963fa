//! The TCP load balancer of `up`: checks `/readyz?node`, and relays each connection to one of the
//! healthiest nodes.
//!
//! Invariants: a connection is ended when another node is healthier than its own, and never because
//! all are unwell. That takes a reset only if its client may be Node.js. No byte of a client is
//! sent twice. Must not know what a call asks for.

mod opening;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use tokio::io::{AsyncWriteExt, BufReader, copy_buf, sink, split};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tristream_api::http::Proxies;
use tristream_base::net::{Listener, Net, Stream, TcpNet, WriteTimeout};
use tristream_base::tasks::{Kind, Tasks};
use tristream_cli::http::{Limits, request_over};

use opening::Opening;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// A change of health counts once a second check after this pause confirms it.
const CONFIRM_AFTER: Duration = Duration::from_millis(250);
/// How long a check or a connection attempt may take.
const PATIENCE: Duration = Duration::from_millis(750);
/// No younger connection is reset. Node.js takes a reset for an orderly close while it has yet to
/// read the node's settings.
const RESET_AFTER: Duration = Duration::from_millis(750);
/// How long a client may read nothing of a response.
const WRITE_WAIT: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 32 << 10;
/// Further clients wait in the backlog.
const CONNECTIONS_MAX: usize = 4_096;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// It refuses connections. It has died, which has ended those that it had, or it is stopping
    /// and finishes their calls.
    Closed,
    Silent,
    /// It fails its check, but can still show the console and explain its errors.
    Responding,
    Serving,
}

struct Balancer {
    nodes: Vec<String>,
    key: String,
    health: watch::Sender<Vec<Health>>,
}

pub(super) fn start(listener: Box<dyn Listener>, nodes: Vec<String>, key: String, tasks: &Tasks) {
    let health = watch::Sender::new(vec![Health::Serving; nodes.len()]);
    let balancer = Arc::new(Balancer { nodes, key, health });
    for node in 0..balancer.nodes.len() {
        tasks.spawn_loop("health checks", balancer.clone(), move |balancer| balancer.watch(node));
    }
    tasks.spawn(Kind::Listener, balancer.accept_all(listener, tasks.clone()));
}

impl Balancer {
    async fn accept_all(self: Arc<Self>, listener: Box<dyn Listener>, tasks: Tasks) {
        // Each connection takes two descriptors, and the supervisor needs some to restart nodes.
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX.min(TcpNet.descriptors_max() / 3)));
        for turn in 0.. {
            let Ok(place) = places.clone().acquire_owned().await else { return };
            let Ok((client, from)) = listener.accept().await else {
                sleep(CONFIRM_AFTER).await;
                continue;
            };
            let balancer = self.clone();
            tasks.spawn(Kind::Connection, async move {
                balancer.serve(client, from, turn).await;
                drop(place);
            });
        }
    }

    async fn serve(&self, mut client: Stream, from: SocketAddr, turn: usize) {
        let mut health = self.health.subscribe();
        let reset = client.resettable();
        let mut opening = Opening::new(reset.clone());
        let mut tried = Vec::new();
        loop {
            let order = order(&health.borrow(), turn);
            let Some(node) = order.into_iter().find(|node| !tried.contains(node)) else {
                let _ = timeout(RESET_AFTER, opening.copy(&mut client, &mut sink())).await;
                return reset.on_close();
            };
            tried.push(node);

            let stream = match self.connect(node, Some(from)).await {
                Ok(stream) => stream,
                Err(error) => {
                    // Until its next checks, a dead node would otherwise hide one that still
                    // responds.
                    if error.kind() == io::ErrorKind::ConnectionRefused {
                        self.health.send_modify(|all| all[node] = Health::Closed);
                    }
                    continue;
                }
            };

            let is_outranked = health.wait_for(|all| {
                all[node] != Health::Closed && all.iter().any(|other| *other > all[node])
            });
            let settled = Instant::now() + RESET_AFTER;
            let is_abandoned = tokio::select! {
                was_reset = relay(&mut client, &mut opening, stream) => was_reset,
                _ = is_outranked => true,
            };
            if is_abandoned {
                reset.on_close();

                // A client that has only just connected has yet to show what it is.
                let _ = timeout_at(settled, opening.copy(&mut client, &mut sink())).await;
                if opening.needs_reset() {
                    sleep_until(settled).await;
                }
            }
            return;
        }
    }

    async fn connect(&self, node: usize, client: Option<SocketAddr>) -> io::Result<Stream> {
        let mut stream = timeout(PATIENCE, TcpNet.connect(&self.nodes[node])).await??;
        stream.write_all(Proxies::preamble(&self.key, client).as_bytes()).await?;
        Ok(stream)
    }

    async fn watch(self: Arc<Self>, node: usize) {
        loop {
            sleep(CHECK_EVERY).await;
            let known = self.health.borrow()[node];
            if self.check(node).await != known {
                sleep(CONFIRM_AFTER).await;
                let health = self.check(node).await;
                self.health.send_modify(|all| all[node] = health);
            }
        }
    }

    async fn check(&self, node: usize) -> Health {
        let request = Request::get("/readyz?node");
        let limits = Limits::new(PATIENCE, 4096);
        let connecting = match self.connect(node, None).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Health::Closed;
            }
            connected => std::future::ready(connected),
        };
        match request_over(connecting, &self.nodes[node], request, Bytes::new(), limits).await {
            Ok((StatusCode::OK, _)) => Health::Serving,
            Ok(_) => Health::Responding,
            Err(_) => Health::Silent,
        }
    }
}

/// The healthiest nodes, which take turns at being the first.
fn order(health: &[Health], turn: usize) -> Vec<usize> {
    let best = health.iter().max();
    let mut nodes = Vec::from_iter((0..health.len()).filter(|node| health.get(*node) == best));
    let first = turn.checked_rem(nodes.len()).unwrap_or_default();
    nodes.rotate_left(first);
    nodes
}

/// Copies both ways until the node closes the connection. Returns whether the connection was reset.
async fn relay(client: &mut Stream, opening: &mut Opening, node: Stream) -> bool {
    // The kernel reports a reset only once, to a read or to a write.
    let is_reset = |copied: io::Result<u64>| {
        copied.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset)
    };
    let mut was_reset = false;
    let (from_client, mut to_client) = split(WriteTimeout::new(client, WRITE_WAIT));
    let (from_node, mut to_node) = split(node);
    let requests = async {
        let mut from_client = BufReader::with_capacity(BUFFER_BYTES, from_client);
        let copying = async {
            opening.copy(&mut from_client, &mut to_node).await?;
            copy_buf(&mut from_client, &mut to_node).await
        };

        was_reset = is_reset(copying.await);
        let _ = to_node.shutdown().await;
        std::future::pending().await
    };
    let mut from_node = BufReader::with_capacity(BUFFER_BYTES, from_node);
    let copied = tokio::select! {
        never = requests => never,
        copied = copy_buf(&mut from_node, &mut to_client) => copied,
    };
    was_reset || is_reset(copied)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, duplex};
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_client_reaches_the_survivor_before_the_checks_have_noticed_a_death() {
        let dead = TcpSocket::new_v4().unwrap();
        let survivor = TcpListener::bind("127.0.0.1:0").await.unwrap();
        dead.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addresses = [dead.local_addr().unwrap(), survivor.local_addr().unwrap()];
        let balancer = Balancer {
            nodes: addresses.map(|it| it.to_string()).into(),
            key: "key".to_owned(),
            health: watch::Sender::new(vec![Health::Serving, Health::Responding]),
        };
        let (mut client, accepted) = duplex(64);
        let response = async {
            let mut node = survivor.accept().await.unwrap().0;
            node.write_u8(7).await.unwrap();
            client.read_u8().await.unwrap()
        };
        tokio::select! {
            () = balancer.serve(Stream::new(accepted), addresses[0], 0) => panic!("the client was dropped"),
            byte = response => assert_eq!(byte, 7),
        }
    }

    /// What a client reads after it has sent `request` to a node that is then outranked.
    async fn end_of_abandoned_call(request: &[u8]) -> Result<usize, io::ErrorKind> {
        let paused = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = Balancer {
            nodes: vec![paused.local_addr().unwrap().to_string(); 2],
            key: "key".to_owned(),
            health: watch::Sender::new(vec![Health::Serving; 2]),
        };

        let endpoint = TcpNet.bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(endpoint.local_addr().unwrap()).await.unwrap();
        let (accepted, from) = endpoint.accept().await.unwrap();

        let call = async {
            client.write_all(request).await.unwrap();
            let _node = paused.accept().await.unwrap();
            balancer.health.send_modify(|all| all[0] = Health::Silent);
            client.read_to_end(&mut Vec::new()).await.map_err(|error| error.kind())
        };
        tokio::join!(balancer.serve(accepted, from, 0), call).1
    }

    #[tokio::test]
    async fn only_a_client_that_may_be_nodejs_is_reset() {
        let go = b"POST / HTTP/1.1\r\nUser-Agent: aws-sdk-go/1.55.8\r\n\r\n";
        let nodejs = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let tls = [22, 3, 1];

        assert_eq!(end_of_abandoned_call(go).await, Ok(0));
        assert_eq!(end_of_abandoned_call(nodejs).await, Err(io::ErrorKind::ConnectionReset));
        assert_eq!(end_of_abandoned_call(&tls).await, Err(io::ErrorKind::ConnectionReset));
    }
}
