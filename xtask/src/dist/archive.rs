//! Archives that depend on nothing but their files: sorted, of one time, owned by root.

use std::collections::BTreeSet;

use flate2::{Compression, GzBuilder};
use tar::{Builder, EntryType, Header};

/// 2000-01-01. `tar` warns of files from 1970.
const MODIFIED: u64 = 946_684_800;

/// A file of a package.
pub(super) struct File {
    /// Without a leading slash.
    pub(super) path: String,
    mode: u32,
    data: Vec<u8>,
}

impl File {
    pub(super) fn plain(path: impl Into<String>, data: &[u8]) -> File {
        File { path: path.into(), mode: 0o644, data: data.to_vec() }
    }

    pub(super) fn program(path: impl Into<String>, data: &[u8]) -> File {
        File { mode: 0o755, ..File::plain(path, data) }
    }

    pub(super) fn len(&self) -> usize {
        self.data.len()
    }
}

/// The files with the directories that lead to them.
pub(super) fn tar_gz(files: &[File]) -> anyhow::Result<Vec<u8>> {
    let gzip = GzBuilder::new().write(Vec::new(), Compression::default());
    let mut archive = Builder::new(gzip);
    for directory in directories(files) {
        append(&mut archive, EntryType::Directory, &format!("{directory}/"), 0o755, &[])?;
    }
    let mut sorted: Vec<&File> = files.iter().collect();
    sorted.sort_by(|a, b| a.path.cmp(&b.path));
    for file in sorted {
        append(&mut archive, EntryType::Regular, &file.path, file.mode, &file.data)?;
    }
    Ok(archive.into_inner()?.finish()?)
}

fn directories(files: &[File]) -> BTreeSet<&str> {
    let ends = files
        .iter()
        .flat_map(|file| file.path.match_indices('/').map(|(end, _)| &file.path[..end]));
    ends.collect()
}

fn append(
    archive: &mut Builder<impl std::io::Write>,
    kind: EntryType,
    path: &str,
    mode: u32,
    data: &[u8],
) -> std::io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(data.len() as u64);
    header.set_mtime(MODIFIED);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, path, data)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn the_order_of_the_files_does_not_matter() {
        let files =
            || [File::program("a/b/c", b"1"), File::plain("a/d", b"2"), File::plain("e", b"")];
        let mut turned = files();
        turned.reverse();
        assert_eq!(tar_gz(&files()).unwrap(), tar_gz(&turned).unwrap());
    }

    #[test]
    fn folders_come_before_what_is_in_them() {
        let packed = tar_gz(&[File::program("a/b/c", b"1"), File::plain("a/d", b"22")]).unwrap();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(packed.as_slice()));
        let mut found = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut data = String::new();
            entry.read_to_string(&mut data).unwrap();
            let path = entry.path().unwrap().to_string_lossy().into_owned();
            found.push((path, entry.header().mode().unwrap(), data));
        }
        let entry = |path: &str, mode, data: &str| (path.to_owned(), mode, data.to_owned());
        let expected = [
            entry("a/", 0o755, ""),
            entry("a/b/", 0o755, ""),
            entry("a/b/c", 0o755, "1"),
            entry("a/d", 0o644, "22"),
        ];
        assert_eq!(found, expected);
    }
}
