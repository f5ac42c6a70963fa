//! A simulated TCP connection on a link that may have a bandwidth, or pass only small packets.
//!
//! Bytes that cannot leave at once wait in a send buffer, and a full buffer blocks the writer. The
//! connections of a link take turns packet by packet. Invariant: bytes leave in order, and on a
//! link without limits they leave at once. Must not know why a link has its limits.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;
use turmoil::net::TcpStream;

use super::names::PEER_PORT;

/// The size of the send buffer, as a node sets it. Like Linux, it wakes a writer when it is half
/// empty.
const UNSENT_BYTES_MAX: usize = 128 << 10;
const PACKET_BYTES_MIN: u64 = 1_500;
/// Packets of a wider link take this long, because each of them costs CPU time.
const PACKET_MS: u64 = 8;
/// A timer may be this late, which must not cost bandwidth.
const TIMER_SLACK: Duration = Duration::from_millis(2);
const RETRANSMISSION_TIME: Duration = Duration::from_millis(200);

/// The sender and the receiver.
type Direction = (IpAddr, IpAddr);

thread_local! {
    /// The links that have limits. A run has its own thread.
    static LINKS: RefCell<BTreeMap<Direction, Link>> = const { RefCell::new(BTreeMap::new()) };
    /// The directions in which nothing reaches the receiver's peer port.
    static BLOCKED: RefCell<BTreeSet<Direction>> = const { RefCell::new(BTreeSet::new()) };
}

/// One direction between two hosts.
#[derive(Default)]
struct Link {
    kbits: Option<u64>,
    bytes_max: Option<usize>,
    /// When the last packet that has a turn will have left.
    free_at: Duration,
}

/// Sets the bandwidth of one direction, and the largest write that passes.
pub(super) fn limit(direction: Direction, kbits: Option<u64>, bytes_max: Option<usize>) {
    LINKS.with_borrow_mut(|links| {
        let old = links.remove(&direction).filter(|old| old.kbits == kbits).unwrap_or_default();
        if kbits.is_some() || bytes_max.is_some() {
            links.insert(direction, Link { kbits, bytes_max, ..old });
        }
    });
}

pub(super) fn block_peer_port(direction: Direction, is_blocked: bool) {
    BLOCKED.with_borrow_mut(|blocked| {
        if is_blocked {
            blocked.insert(direction);
        } else {
            blocked.remove(&direction);
        }
    });
}

/// Whether a firewall drops what this end of the connection sends.
fn is_blocked(stream: &TcpStream) -> bool {
    let (Ok(from), Ok(to)) = (stream.local_addr(), stream.peer_addr()) else { return false };
    to.port() == PEER_PORT && BLOCKED.with_borrow(|blocked| blocked.contains(&(from.ip(), to.ip())))
}

/// Opens a connection. The attempt hangs for as long as the port is blocked.
pub(super) async fn connect(address: &str) -> io::Result<Socket> {
    loop {
        let stream = TcpStream::connect(address).await?;
        if !is_blocked(&stream) {
            return Socket::new(stream);
        }

        drop(stream);
        sleep(RETRANSMISSION_TIME).await;
    }
}

impl Link {
    /// How many of the `unsent` bytes leave next, and after what time. None do if they are too many
    /// for the link.
    fn take_turn(&mut self, unsent: usize) -> (usize, Duration) {
        if self.bytes_max.is_some_and(|most| unsent > most) {
            return (0, RETRANSMISSION_TIME);
        }
        let Some(kbits) = self.kbits else { return (unsent, Duration::ZERO) };
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let bytes = PACKET_BYTES_MIN.max(kbits / 8 * PACKET_MS).min(unsent as u64);
        let time = Duration::from_micros(bytes * 8_000 / kbits.max(1));
        self.free_at = self.free_at.max(now.saturating_sub(TIMER_SLACK)) + time;
        (bytes as usize, self.free_at.saturating_sub(now))
    }
}

/// One end of a connection.
pub(super) struct Socket {
    direction: Direction,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    stream: TcpStream,
    /// While it has bytes, a task runs [`drain`].
    unsent: BytesMut,
    writer: Option<Waker>,
    is_broken: bool,
    is_shut_down: bool,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> io::Result<Socket> {
        let direction = (stream.local_addr()?.ip(), stream.peer_addr()?.ip());
        let shared = Shared {
            stream,
            unsent: BytesMut::new(),
            writer: None,
            is_broken: false,
            is_shut_down: false,
        };
        Ok(Socket { direction, shared: Arc::new(Mutex::new(shared)) })
    }
}

/// Sends the buffer. That goes on after the socket was closed, unless the connection hangs or the
/// peer sends something.
async fn drain(direction: Direction, shared: Arc<Mutex<Shared>>) {
    let mut is_abandoned = false;
    loop {
        let unsent = shared.lock().unsent.len();
        let turn = if is_blocked(&shared.lock().stream) {
            Some((0, RETRANSMISSION_TIME))
        } else {
            LINKS.with_borrow_mut(|it| Some(it.get_mut(&direction)?.take_turn(unsent)))
        };
        let (bytes, wait) = turn.unwrap_or((unsent, Duration::ZERO));
        if !wait.is_zero() {
            sleep(wait).await;
        }
        let is_closed = Arc::strong_count(&shared) == 1;
        if bytes == 0 {
            // The peer does not learn of the close either, because that waits behind the data.
            is_abandoned = is_closed;
            continue;
        }
        let mut state = shared.lock();
        if is_abandoned || is_closed && state.has_input() || !state.send(bytes) {
            return;
        }
    }
}

impl Shared {
    fn has_input(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        let mut byte = [0];
        matches!(self.stream.poll_peek(&mut cx, &mut ReadBuf::new(&mut byte)), Poll::Ready(Ok(1)))
    }

    /// Sends the first `bytes` of the buffer, and returns whether more are left.
    fn send(&mut self, bytes: usize) -> bool {
        if self.stream.try_write(&self.unsent.split_to(bytes)).is_err() {
            self.is_broken = true;
            self.unsent.clear();
        }
        if self.unsent.len() < UNSENT_BYTES_MAX / 2
            && let Some(writer) = self.writer.take()
        {
            writer.wake();
        }
        if self.is_shut_down && self.unsent.is_empty() {
            // turmoil does this at once, and it fails only on a connection that has ended.
            let _ =
                Pin::new(&mut self.stream).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
        !self.unsent.is_empty()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.shared.lock().stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Socket {
    #[expect(clippy::disallowed_methods, reason = "the task stands for the kernel, not the node")]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.shared.lock();
        if state.is_broken || state.is_shut_down {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let room = UNSENT_BYTES_MAX - state.unsent.len();
        if room == 0 || state.writer.is_some() {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        if state.unsent.is_empty() {
            let has_limits = LINKS.with_borrow(|links| links.contains_key(&self.direction))
                || is_blocked(&state.stream);
            if buf.is_empty() || !has_limits {
                return Pin::new(&mut state.stream).poll_write(cx, buf);
            }
            tokio::spawn(drain(self.direction, self.shared.clone()));
        }
        let bytes = buf.len().min(room);
        state.unsent.extend_from_slice(&buf[..bytes]);
        Poll::Ready(Ok(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.shared.lock();
        state.is_shut_down = true;
        if state.unsent.is_empty() {
            Pin::new(&mut state.stream).poll_shutdown(cx)
        } else {
            Poll::Ready(Ok(()))
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the simulation ends the tasks")]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::{Instant, timeout};
    use turmoil::net::TcpListener;

    use super::*;

    /// Runs a client beside a server that returns all input of a connection at its end.
    fn simulate(client: impl Future<Output = ()> + 'static) {
        let mut sim = turmoil::Builder::new()
            .max_message_latency(Duration::from_millis(1))
            .tcp_capacity(1 << 16)
            .build();
        sim.host("server", || async {
            let listener = TcpListener::bind("0.0.0.0:1").await?;
            loop {
                let mut stream = listener.accept().await?.0;
                let mut input = Vec::new();
                tokio::spawn(async move {
                    stream.read_to_end(&mut input).await?;
                    stream.write_all(&input).await
                });
            }
        });
        sim.client("client", async {
            client.await;
            Ok(())
        });
        sim.run().unwrap();
    }

    fn to_server() -> Direction {
        (turmoil::lookup("client"), turmoil::lookup("server"))
    }

    /// The tenths of a simulated second until the write has returned, and until its bytes are back.
    async fn echo(bytes: usize) -> (u128, u128) {
        let mut socket = Socket::new(TcpStream::connect("server:1").await.unwrap()).unwrap();
        let data: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
        let start = Instant::now();
        let mut back = Vec::new();
        let tenths = || (start.elapsed().as_millis() + 50) / 100;
        socket.write_all(&data).await.unwrap();
        let written = tenths();
        socket.shutdown().await.unwrap();
        socket.read_to_end(&mut back).await.unwrap();
        assert!(back == data);
        (written, tenths())
    }

    #[test]
    fn connections_share_the_bandwidth_and_block_their_writers() {
        simulate(async {
            limit(to_server(), Some(8_000), None);
            let times = tokio::join!(echo(100), echo(100_000), echo(1_900_000));
            assert_eq!(times, ((0, 0), (0, 2), (19, 20)));
        });
    }

    #[test]
    fn a_large_write_hangs_only_its_connection_until_the_link_is_repaired() {
        simulate(async {
            limit(to_server(), None, Some(1_400));
            let mut large = Box::pin(echo(1_401));
            assert!(timeout(Duration::from_secs(3), &mut large).await.is_err());
            assert_eq!(echo(1_400).await, (0, 0));
            limit(to_server(), None, None);
            assert_eq!(large.await.0, 0);
        });
    }
}
