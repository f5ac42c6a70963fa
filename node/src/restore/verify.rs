//! Reads and checks every object of a restore point.
//!
//! Invariant: a progress file lists only objects that were intact, so a check that continues names
//! every bad one again. Objects never change, so the file also holds for a newer point.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::StreamExt;
use tokio::time::Instant;
use tristream_archive::{Error, object};
use tristream_cli::backup::Progress;
use tristream_cli::screen;
use tristream_proto::domain::GroupId;

use super::archived::Point;
use super::retry::patiently;

/// The time between lines of progress, if standard error is not a terminal.
const REPORT_PAUSE: Duration = Duration::from_secs(10);

impl Point {
    /// Reads every object, and names those that are missing or damaged. Returns their number and
    /// size.
    pub(crate) async fn verify(
        &self,
        concurrency: usize,
        file: Option<ProgressFile>,
    ) -> anyhow::Result<(usize, u64)> {
        self.skipped.iter().for_each(screen::say);
        let earlier = |key: &str| file.as_ref()?.size_of(key);
        let sizes = self.keys().filter_map(|key| earlier(&key));
        let (mut done, mut bytes) = sizes.fold((0, 0), |(done, sum), size| (done + 1, sum + size));
        let count = self.keys().count();
        let mut bad = self.skipped.len();
        if done > 0 {
            screen::say(format!("Continuing after {done} of {count} objects."));
        }

        let unfinished = match file {
            Some(_) => "the check did not finish; the same command continues it",
            None => "the check did not finish, so run it again; --progress-file lets it continue",
        };

        let progress = Progress::new("objects", count - done);
        let mut reported = Instant::now();
        let mut results = futures::stream::iter(self.keys().filter(|key| earlier(key).is_none()))
            .map(async |key: String| (self.check(&key).await, key))
            .buffer_unordered(concurrency);
        while let Some((result, key)) = results.next().await {
            match result {
                Ok(size) => {
                    bytes += size;
                    progress.add_bytes(size);
                    file.iter().try_for_each(|file| file.add(&key, size))?;
                }
                Err(error @ (Error::Missing(_) | Error::Damaged(..))) => {
                    screen::say(error.to_string());
                    bad += 1;
                }
                Err(error) => return Err(error).context(unfinished),
            }

            done += 1;
            progress.finish_one();
            if reported.elapsed() >= REPORT_PAUSE && !io::stderr().is_terminal() {
                screen::say(format!("Checked {done} of {count} objects, {} MiB.", bytes >> 20));
                reported = Instant::now();
            }
        }

        ensure!(
            bad == 0,
            "objects are missing or damaged: {bad}. Put back the ones named above from a copy of the archive"
        );
        // The next check must read everything again.
        if let Some(ProgressFile { path, .. }) = &file {
            fs::remove_file(path).with_context(|| {
                format!("all objects are intact, but {} cannot be deleted", path.display())
            })?;
        }
        Ok((count, bytes))
    }

    fn keys(&self) -> impl Iterator<Item = String> {
        self.content.shards.iter().flat_map(|cut| {
            cut.archived.iter().flat_map(|it| &it.spans).flat_map(|span| {
                (span.first..span.next).map(|it| object::key(&span.prefix, GroupId(cut.group), it))
            })
        })
    }

    /// The size of an intact object.
    async fn check(&self, key: &str) -> Result<u64, Error> {
        let header = patiently(|| self.archive.header(key)).await?;
        for at in 0..header.blocks() {
            patiently(|| self.archive.block(&header, at)).await?;
        }
        Ok(header.object_bytes())
    }
}

/// A line that names the archive, and then `KEY SIZE intact` for each object. A torn line is
/// ignored.
pub(crate) struct ProgressFile {
    path: PathBuf,
    file: File,
    /// The sizes that earlier runs have noted, by the directory and the number of the object.
    sizes: BTreeMap<String, BTreeMap<u64, u64>>,
}

impl ProgressFile {
    /// Opens or creates the file. A copy of an archive has the same keys, so the file is tied to a
    /// `location`.
    pub(crate) fn open(path: &Path, location: &str) -> anyhow::Result<ProgressFile> {
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        ensure!(fs::symlink_metadata(path)?.is_file(), "it is not a regular file");
        let title = format!("tristream restore --verify {location}");
        let mut lines = BufReader::new(file.try_clone()?).lines();
        match lines.next().transpose()? {
            Some(first) => ensure!(first == title, "it is not from a check of {location}"),
            None => file.write_all(title.as_bytes())?,
        }
        let parse = |line: String| {
            let (key, size) = line.strip_suffix(" intact")?.rsplit_once(' ')?;
            let (dir, number) = key.rsplit_once('/')?;
            Some((dir.to_owned(), number.parse().ok()?, size.parse().ok()?))
        };
        let mut sizes = BTreeMap::<String, BTreeMap<u64, u64>>::new();
        for line in lines {
            if let Some((dir, number, size)) = parse(line?) {
                sizes.entry(dir).or_default().insert(number, size);
            }
        }
        Ok(ProgressFile { path: path.to_owned(), file, sizes })
    }

    fn size_of(&self, key: &str) -> Option<u64> {
        let (dir, number) = key.rsplit_once('/')?;
        self.sizes.get(dir)?.get(&number.parse::<u64>().ok()?).copied()
    }

    fn add(&self, key: &str, size: u64) -> anyhow::Result<()> {
        let written = (&self.file).write_all(format!("\n{key} {size} intact").as_bytes());
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }
}
