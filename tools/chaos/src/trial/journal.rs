//! Follows the files that the programs write.
//!
//! The lines of programs that run elsewhere are copied, so that the verdict is about files that no
//! longer change.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use tristream_checker::recording::{Recording, Says, parse_alone};

use super::tally::Tally;

#[derive(Default)]
pub(super) struct Journal {
    sources: Vec<Source>,
    pub(super) tally: Tally,
    /// Whether further lines of producers are left out of the copies.
    pub(super) ignores_puts: bool,
}

struct Source {
    file: File,
    /// The beginning of a line.
    rest: Vec<u8>,
    /// The file that is judged.
    path: PathBuf,
    copy: Option<File>,
}

impl Journal {
    /// Creates the file of a program.
    pub(super) fn create(&mut self, path: PathBuf) -> anyhow::Result<()> {
        let file = File::create_new(&path);
        let file = file.with_context(|| format!("cannot write {}", path.display()))?;
        self.sources.push(Source { file, rest: Vec::new(), path, copy: None });
        Ok(())
    }

    pub(super) fn copy(&mut self, from: &Path, path: PathBuf) -> anyhow::Result<()> {
        let file = File::open(from).with_context(|| format!("cannot read {}", from.display()))?;
        let copy = File::create_new(&path);
        let copy = copy.with_context(|| format!("cannot write {}", path.display()))?;
        self.sources.push(Source { file, rest: Vec::new(), path, copy: Some(copy) });
        Ok(())
    }

    /// In the order in which they were added.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.sources.iter().map(|source| source.path.clone()).collect()
    }

    /// Counts the new lines. Fails as soon as one is bad.
    pub(super) fn catch_up(&mut self) -> anyhow::Result<()> {
        let mut has_doubt = false;
        for (number, source) in self.sources.iter_mut().enumerate() {
            let text = source.new_lines()?;
            for text in text.split_inclusive(|byte| *byte == b'\n') {
                let line = parse_alone(text);
                if self.ignores_puts && line.as_ref().is_some_and(|(_, says)| is_of_put(says)) {
                    continue;
                }

                if let Some(copy) = &mut source.copy {
                    copy.write_all(text)?;
                }
                match line {
                    Some((by, says)) => self.tally.add(by, says, number),
                    None => has_doubt = true,
                }
            }
        }

        // The checker knows which lines are harmless, such as one that a kill has torn.
        if has_doubt { self.check() } else { Ok(()) }
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        Recording::read(&self.paths()).map(drop)
    }
}

fn is_of_put(says: &Says) -> bool {
    matches!(says, Says::Invoke(_) | Says::Ok { .. } | Says::Refused { .. } | Says::Unknown { .. })
}

impl Source {
    fn new_lines(&mut self) -> anyhow::Result<Vec<u8>> {
        let read = self.file.read_to_end(&mut self.rest);
        read.with_context(|| format!("cannot read {}", self.path.display()))?;

        let whole = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let rest = self.rest.split_off(whole);
        Ok(std::mem::replace(&mut self.rest, rest))
    }
}
