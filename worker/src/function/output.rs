//! Passes the output of a function's process on to the log.
//!
//! Invariant: the process never waits for the reader of the log. Its invocations would time out,
//! and the retries of their records would be used up.

use std::io::{self, ErrorKind, PipeWriter, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::unix::pipe::Receiver;
use tokio::task::JoinSet;
use tristream_cli::screen::log::Stream;

/// The capacity of a pipe. One read thus empties it, and splits no write that was atomic.
const READ_BYTES: usize = 64 << 10;

/// Relays one stream of a process. When it is dropped, it relays what is left, such as the reason
/// for a crash.
pub(super) struct Relay {
    pipe: Arc<Pipe>,
    _task: JoinSet<()>,
}

struct Pipe {
    from: Receiver,
    to: Stream,
    buffer: Mutex<Vec<u8>>,
}

impl Relay {
    /// A relay to `to`, and the end of its pipe for the process.
    pub(super) fn open(to: Stream) -> io::Result<(Relay, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let from = Receiver::from_owned_fd(reader.into())?;
        let pipe = Arc::new(Pipe { from, to, buffer: Mutex::new(vec![0; READ_BYTES]) });
        let mut task = JoinSet::new();
        task.spawn(pipe.clone().run());
        Ok((Relay { pipe, _task: task }, writer))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = self.pipe.pass();
    }
}

impl Pipe {
    async fn run(self: Arc<Pipe>) {
        while self.from.readable().await.is_ok() {
            match self.from.try_io(|| self.pass()).map_err(|error| error.kind()) {
                Ok(1..) | Err(ErrorKind::WouldBlock) => tokio::task::yield_now().await,
                _ => return,
            }
        }
    }

    /// Relays what the pipe holds now, and returns its length.
    fn pass(&self) -> io::Result<usize> {
        let mut buffer = self.buffer.lock();
        let mut to = self.to;
        let bytes = rustix::io::read(&self.from, &mut buffer[..])?;
        to.write_all(&buffer[..bytes]).map(|()| bytes)
    }
}
