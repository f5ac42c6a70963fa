//! Reads the input of `tristream put` through the parser of its format.
//!
//! Invariant: a line is read only when the parser has nothing left to yield.

use std::io;

use super::format::{Item, Parser, Unreadable};
use super::lines::{self, Lines};
use crate::binary::Binary;

pub(super) struct Input {
    /// `None` after the end.
    lines: Option<Lines>,
    parser: Parser,
}

/// Why there is no next item.
#[derive(Debug)]
pub(super) enum Error {
    Io(io::Error),
    Binary(Binary),
    Format(Unreadable),
}

impl Input {
    pub(super) fn new(lines: Lines, parser: Parser) -> Input {
        Input { lines: Some(lines), parser }
    }

    /// The next item. A call that is dropped before it returns loses nothing.
    pub(super) async fn next(&mut self) -> Result<Option<Item>, Error> {
        loop {
            if let Some(item) = self.parser.pop() {
                return Ok(Some(item));
            }
            let Some(lines) = &mut self.lines else { return Ok(None) };
            match lines.next().await {
                Ok(Some(line)) => self.parser.push(line).map_err(Error::Format)?,
                Ok(None) => {
                    self.lines = None;
                    self.parser.finish().map_err(Error::Format)?;
                }
                Err(lines::Error::Io(error)) => return Err(Error::Io(error)),
                Err(lines::Error::Binary(why)) => return Err(Error::Binary(why)),
            }
        }
    }
}
