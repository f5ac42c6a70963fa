//! The log of a process that must keep running when nobody reads it, such as a node, a worker or
//! the agent.
//!
//! After [`start`], log lines wait in a bounded queue, and one thread per standard stream writes
//! them. Invariants: adding a line never waits for the reader, every line is either written or
//! counted, and the newest lines are kept. The results of a command must not pass through here,
//! because they may not be dropped.

mod backlog;
#[cfg(test)]
mod tests;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::panic::PanicHookInfo;
use std::sync::{Once, OnceLock};
use std::time::Duration;
use std::{fmt, thread};

use parking_lot::{Condvar, Mutex};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use backlog::Backlog;

/// The memory for the lines that wait for one stream.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// What is kept of them when the process ends and the reader is behind.
const LAST_BYTES_MAX: usize = 64 << 10;
/// How long an exit waits for all lines, and then again for the last ones.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// The same for a panic, which the process usually survives.
const PANIC_WAIT: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

static OUTPUT: Queue = Queue::new();
static ERROR: Queue = Queue::new();

/// A standard stream. Before [`start`], writes go to it directly.
#[derive(Clone, Copy, Debug)]
pub enum Stream {
    /// Standard output.
    Output,
    /// Standard error.
    Error,
}

impl Write for Stream {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Output if OUTPUT.file.get().is_some() => OUTPUT.push(text),
            Stream::Error if ERROR.file.get().is_some() => ERROR.push(text),
            Stream::Output => io::stdout().write_all(text)?,
            Stream::Error => io::stderr().write_all(text)?,
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// From now on, log lines, [`say`](super::say) and panics no longer wait for a reader. The process
/// must call [`flush`] before it ends.
pub fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        // A stream that gets no thread is still written directly.
        let _ = OUTPUT.start(io::stdout().as_fd());
        if ERROR.start(io::stderr().as_fd()).is_ok() {
            std::panic::set_hook(Box::new(report_panic));
        }
    });
}

/// Waits a bounded time for the queued lines to be written.
pub fn flush() {
    OUTPUT.flush(EXIT_WAIT);
    ERROR.flush(EXIT_WAIT);
}

/// Calls [`flush`] when it is dropped, and thus also after a panic.
pub struct FlushOnDrop;

impl Drop for FlushOnDrop {
    fn drop(&mut self) {
        flush();
    }
}

/// Writes the only line that a process has for standard output, so that no other can displace it.
/// If the stream is blocked, this returns after a bounded time, and the line appears when the
/// reader continues.
pub fn announce(line: &str) -> io::Result<()> {
    // The waits keep the order of the two streams on a terminal.
    ERROR.wait(EXIT_WAIT);
    Stream::Output.write_all(format!("{line}\n").as_bytes())?;
    OUTPUT.wait(EXIT_WAIT);
    OUTPUT.state.lock().error.take().map_or(Ok(()), Err)
}

/// Exports the number of lines that were not written.
#[derive(Debug)]
pub struct DroppedLines;

impl Collector for DroppedLines {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Log lines that were dropped, because the output was blocked or failed";
        let metric =
            encoder.encode_descriptor("dropped_log_lines", help, None, MetricType::Counter)?;
        let dropped = |queue: &Queue| queue.state.lock().backlog.dropped();
        ConstCounter::new(dropped(&OUTPUT) + dropped(&ERROR)).encode(metric)
    }
}

/// Replaces the default hook, which would wait for the reader.
fn report_panic(panic: &PanicHookInfo) {
    let thread = thread::current();
    let backtrace = Backtrace::capture();
    let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }
    ERROR.push(text.as_bytes());
    // The process may abort next. But panics that repeat must not each wait for a reader that is
    // gone.
    let is_stuck = ERROR.state.lock().is_stuck;
    if !is_stuck {
        ERROR.flush(PANIC_WAIT);
    }
}

/// The lines that wait for one stream.
struct Queue {
    /// The stream, once its thread runs.
    file: OnceLock<File>,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    backlog: Backlog,
    /// Whether lines wait or are being written.
    is_busy: bool,
    /// Whether a flush has given up since the queue was last empty.
    is_stuck: bool,
    /// The most recent failure of a write.
    error: Option<io::Error>,
}

impl Queue {
    const fn new() -> Queue {
        let state = State { backlog: Backlog::new(), is_busy: false, is_stuck: false, error: None };
        Queue { file: OnceLock::new(), state: Mutex::new(state), changed: Condvar::new() }
    }

    /// The thread uses a copy of the descriptor, so that it never holds a lock of the standard
    /// library while it waits.
    fn start(&'static self, stream: BorrowedFd) -> io::Result<()> {
        let file = File::from(stream.try_clone_to_owned()?);
        thread::Builder::new().name("log-output".to_owned()).spawn(|| self.run())?;
        self.file.get_or_init(|| file);
        Ok(())
    }

    fn push(&self, text: &[u8]) {
        let text = text.to_vec();
        let mut state = self.state.lock();
        state.backlog.push(text);
        state.backlog.trim(QUEUE_BYTES_MAX);
        state.is_busy = true;
        self.changed.notify_all();
    }

    fn run(&self) {
        let file = self.file.wait();
        let mut state = self.state.lock();
        loop {
            let Some(batch) = state.backlog.take() else {
                state.is_busy = false;
                state.is_stuck = false;
                self.changed.notify_all();
                self.changed.wait(&mut state);
                continue;
            };
            drop(state);
            let written = write_all(file, &batch.text);
            state = self.state.lock();
            if let Err(error) = written {
                state.backlog.lose(&batch);
                state.error = Some(error);
            }
        }
    }

    /// Returns whether everything was written within `time`.
    fn wait(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| state.is_busy, time);
        !state.is_busy
    }

    fn flush(&self, time: Duration) {
        if self.wait(time) {
            return;
        }
        self.state.lock().backlog.trim(LAST_BYTES_MAX);
        self.file.get().into_iter().for_each(enlarge_pipe);
        if !self.wait(time) {
            self.state.lock().is_stuck = true;
        }
    }
}

/// Makes room for the last lines, for a parent that reads its pipe only after this process has
/// ended.
#[cfg(target_os = "linux")]
fn enlarge_pipe(file: &File) {
    /// By default, the most that Linux grants without privileges.
    const PIPE_BYTES: usize = 1 << 20;
    if rustix::pipe::fcntl_getpipe_size(file).is_ok_and(|bytes| bytes < PIPE_BYTES) {
        let _ = rustix::pipe::fcntl_setpipe_size(file, PIPE_BYTES);
    }
}

#[cfg(not(target_os = "linux"))]
fn enlarge_pipe(_: &File) {}

/// Like `Write::write_all`, but also waits for a stream that the parent process has made
/// nonblocking.
fn write_all(mut file: &File, mut text: &[u8]) -> io::Result<()> {
    while !text.is_empty() {
        match file.write(text) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(bytes) => text = &text[bytes..],
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                thread::sleep(RETRY_PAUSE);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
