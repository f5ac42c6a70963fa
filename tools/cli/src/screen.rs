//! Writes to standard output and standard error, with colours if they go to a terminal.

pub mod log;

use std::io::{self, IsTerminal, Write};

/// Writes a line to standard output.
pub fn line(text: impl AsRef<[u8]>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref())?;
    out.write_all(b"\n")?;
    out.flush()
}

/// Writes lines to standard output, each with one write, so that processes that share a file do not
/// mix their lines.
pub(super) fn whole_lines(lines: Vec<Vec<u8>>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    for mut line in lines {
        line.push(b'\n');
        out.write_all(&line)?;
    }
    out.flush()
}

/// Writes a line to standard error, or queues it after `log::start`. Ignores a failure, because
/// there is nowhere to report it.
pub fn say(text: impl AsRef<str>) {
    let _ = log::Stream::Error.write_all(format!("{}\n", text.as_ref()).as_bytes());
}

/// Whether the user wants no colours anywhere (<https://no-color.org>).
pub fn colours_refused() -> bool {
    let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    set("NO_COLOR") || std::env::var_os("TERM").is_some_and(|term| term == "dumb")
}

/// Colours for standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Colours {
    on: bool,
}

impl Colours {
    /// On if standard output is a terminal and the user has not refused colours.
    pub(super) fn of_stdout() -> Colours {
        Colours { on: io::stdout().is_terminal() && !colours_refused() }
    }

    #[cfg(test)]
    pub(super) fn off() -> Colours {
        Colours { on: false }
    }

    #[cfg(test)]
    pub(super) fn on() -> Colours {
        Colours { on: true }
    }

    pub(super) fn dim(self, text: &str) -> String {
        self.paint("2", text)
    }

    pub(super) fn bold(self, text: &str) -> String {
        self.paint("1", text)
    }

    pub(super) fn good(self, text: &str) -> String {
        self.paint("32", text)
    }

    pub(super) fn bad(self, text: &str) -> String {
        self.paint("31", text)
    }

    fn paint(self, code: &str, text: &str) -> String {
        if self.on { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

/// Clears the terminal and moves the cursor to the top.
pub(super) const CLEAR: &str = "\x1b[2J\x1b[H";

/// Escapes control characters, so that text from a record cannot control the terminal.
pub fn harmless(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && c != '\t' {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_outside_cannot_steer_the_terminal() {
        assert_eq!(harmless("a\tb é \u{1b}[31m\r\n\u{9b}"), "a\tb é \\u{1b}[31m\\r\\n\\u{9b}");
    }
}
