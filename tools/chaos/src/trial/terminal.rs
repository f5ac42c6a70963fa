//! The standard output of a consumer. It is a terminal, because most languages then write each line
//! at once, so that a kill takes none with it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::thread::JoinHandle;

use rustix::fs::{Mode, OFlags};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Action, OptionalActions, tcflow, tcgetattr, tcsetattr};

pub(super) struct Terminal {
    /// The side of the program.
    device: File,
    reader: JoinHandle<()>,
}

impl Terminal {
    /// Copies each line to `log`, and passes it to `hear`.
    pub(super) fn open(log: File, hear: impl Fn(String) + Send + 'static) -> io::Result<Terminal> {
        let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?;
        fcntl_setfd(&controller, FdFlags::CLOEXEC)?;
        grantpt(&controller)?;
        unlockpt(&controller)?;

        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let device = rustix::fs::open(ptsname(&controller, Vec::new())?, flags, Mode::empty())?;
        let mut settings = tcgetattr(&device)?;
        settings.make_raw();
        tcsetattr(&device, OptionalActions::Now, &settings)?;

        let reader = std::thread::spawn(move || read_lines(controller.into(), log, hear));
        Ok(Terminal { device: device.into(), reader })
    }

    /// For the standard output of a process.
    pub(super) fn device(&self) -> io::Result<File> {
        self.device.try_clone()
    }

    /// While it is held, a process that prints is blocked, as after Ctrl-S.
    pub(super) fn set_held(&self, is_held: bool) {
        // A system that cannot hold it only makes the moment of a kill less exact.
        let _ = tcflow(&self.device, if is_held { Action::OOff } else { Action::OOn });
    }

    /// Returns when all lines are heard. The processes that print must have ended.
    pub(super) fn close(self) {
        self.set_held(false);
        drop(self.device);
        // The thread only fails with a panic, which it has printed.
        let _ = self.reader.join();
    }
}

/// Reading fails when the last process has closed the device.
fn read_lines(controller: File, mut log: File, hear: impl Fn(String)) {
    let mut lines = BufReader::new(controller);
    loop {
        let mut line = Vec::new();
        let is_open = lines.read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0);

        // The log is only for people.
        let _ = log.write_all(&line);
        if !line.is_empty() {
            hear(String::from_utf8_lossy(&line).trim_end().to_owned());
        }
        if !is_open {
            return;
        }
    }
}
