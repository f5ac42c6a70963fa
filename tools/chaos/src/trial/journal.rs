//! Follows the progress of the programs: by their lines, or else by the notebook.
//!
//! The lines of programs that run elsewhere are copied, so that the verdict is about files that no
//! longer change.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use tristream_checker::recording::trial::testimony::News;
use tristream_checker::recording::{Recording, Says, parse_alone};

use super::notebook::{Notebook, PRODUCER};
use super::tally::Tally;

pub(super) struct Journal {
    notebook: Notebook,
    pub(super) has_put_lines: bool,
    pub(super) has_work_lines: bool,
    /// Whether the command of `--output` counts instead of a consumer's lines.
    ignores_work: bool,
    sources: Vec<Source>,
    pub(super) tally: Tally,
    /// Whether further lines of producers are left out of the copies.
    pub(super) ignores_puts: bool,
}

struct Source {
    /// The number of its program, unless that runs elsewhere.
    program: Option<usize>,
    has_lines: bool,
    file: File,
    /// The beginning of a line.
    rest: Vec<u8>,
    /// The file that is judged.
    path: PathBuf,
    copy: Option<File>,
}

impl Journal {
    pub(super) fn new(notebook: Notebook, ignores_work: bool) -> Journal {
        Journal {
            notebook,
            has_put_lines: false,
            has_work_lines: false,
            ignores_work,
            sources: Vec::new(),
            tally: Tally::default(),
            ignores_puts: false,
        }
    }

    /// Creates the file of a program.
    pub(super) fn create(&mut self, path: PathBuf, program: usize) -> anyhow::Result<()> {
        let file = File::create_new(&path);
        let file = file.with_context(|| format!("cannot write {}", path.display()))?;
        self.sources.push(Source { program: Some(program), ..Source::new(file, path) });
        Ok(())
    }

    pub(super) fn copy(&mut self, from: &Path, path: PathBuf) -> anyhow::Result<()> {
        let file = File::open(from).with_context(|| format!("cannot read {}", from.display()))?;
        let copy = File::create_new(&path);
        let copy = copy.with_context(|| format!("cannot write {}", path.display()))?;
        self.sources.push(Source { copy: Some(copy), ..Source::new(file, path) });
        Ok(())
    }

    pub(super) fn all_paths(&self) -> Vec<PathBuf> {
        self.sources.iter().map(|source| source.path.clone()).collect()
    }

    /// The files that have lines, in the order in which they were added.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.sources.iter().filter(|it| it.has_lines).map(|source| source.path.clone()).collect()
    }

    /// Counts what is new. Fails as soon as a line is bad.
    pub(super) fn catch_up(&mut self) -> anyhow::Result<()> {
        // A program writes its first line before its first step, so the lines are read afterward.
        let news = self.notebook.lock().testimony.puts.take_news();
        self.read_lines()?;

        for news in news {
            let has_lines = match news {
                News::Processed(_) => self.has_work_lines,
                News::Sent { .. } | News::Acked { .. } => self.has_put_lines,
            };
            if !has_lines {
                self.tally.add_news(news);
            }
        }
        self.notebook.lock().check()
    }

    fn read_lines(&mut self) -> anyhow::Result<()> {
        let mut has_doubt = false;
        for source in &mut self.sources {
            let text = source.new_lines()?;
            for text in text.split_inclusive(|byte| *byte == b'\n') {
                let line = parse_alone(text);
                let is_put = line.as_ref().is_some_and(|(_, says)| is_of_put(says));
                if self.ignores_puts && is_put {
                    continue;
                }

                source.has_lines = true;
                self.has_put_lines |= is_put || source.program == Some(PRODUCER);
                self.has_work_lines |=
                    !is_put && source.program != Some(PRODUCER) && !self.ignores_work;

                if let Some(copy) = &mut source.copy {
                    copy.write_all(text)?;
                }
                match line {
                    Some(_) if self.ignores_work && !is_put => {}
                    Some((by, says)) => {
                        self.tally.add(by, says, source.program.unwrap_or_default())
                    }
                    None => has_doubt = true,
                }
            }
        }

        // The checker knows which lines are harmless, such as one that a kill has torn.
        if has_doubt { self.check() } else { Ok(()) }
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        let paths = self.paths();
        if paths.is_empty() { Ok(()) } else { Recording::read(&paths).map(drop) }
    }
}

fn is_of_put(says: &Says) -> bool {
    matches!(says, Says::Invoke(_) | Says::Ok { .. } | Says::Refused { .. } | Says::Unknown { .. })
}

impl Source {
    fn new(file: File, path: PathBuf) -> Source {
        Source { program: None, has_lines: false, file, rest: Vec::new(), path, copy: None }
    }

    fn new_lines(&mut self) -> anyhow::Result<Vec<u8>> {
        let read = self.file.read_to_end(&mut self.rest);
        read.with_context(|| format!("cannot read {}", self.path.display()))?;

        let whole = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let rest = self.rest.split_off(whole);
        Ok(std::mem::replace(&mut self.rest, rest))
    }
}
