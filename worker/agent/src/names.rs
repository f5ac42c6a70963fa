//! What the names of log files say about each other. Pure.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A number of so many digits is taken for a date.
const DATE_DIGITS: usize = 4;

/// Whether `name` is to `original` as `app.log`, `app.log.1`, `app-1.log`, `.app.log.tmp` or
/// `app.log.2.gz` is to `app.log`, in the same directory. `app.log.2` is also named after
/// `app.log.1`.
pub(crate) fn is_named_after(name: &Path, original: &Path) -> bool {
    let name = unpacked(name);
    let original = unpacked(original);
    let own = file_name(&name);
    let stem = original.file_stem().unwrap_or_default().as_bytes();

    let rest = own.strip_prefix(stem).or_else(|| own.strip_prefix(b".")?.strip_prefix(stem));
    let has_stem = rest.is_some_and(|rest| !rest.first().is_some_and(u8::is_ascii_alphanumeric));
    has_stem && own.len() >= file_name(&original).len() && name.parent() == original.parent()
}

/// Whether `name` is the whole name of `original`, perhaps with an ending such as `.1`. Their
/// directories and a `.gz` do not count.
pub(crate) fn keeps_name(name: &Path, original: &Path) -> bool {
    let name = unpacked(name);
    let rest = file_name(&name).strip_prefix(file_name(&unpacked(original)));
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'.' | b'-')))
}

/// The path without its `.gz`.
pub(crate) fn unpacked(path: &Path) -> PathBuf {
    if is_gzip(path) { path.with_extension("") } else { path.to_owned() }
}

pub(crate) fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

/// Whether one is `NAME` and the other `NAME.gz`.
pub(crate) fn are_twins(one: &Path, other: &Path) -> bool {
    one != other && unpacked(one) == unpacked(other)
}

/// Whether a name begins with a dot, like that of rsync's temporary file.
pub(crate) fn is_hidden(path: &Path) -> bool {
    file_name(path).starts_with(b".")
}

/// The names from which a rotation may have made this one, by appending `.NUMBER` or `-DATE`.
pub(crate) fn unrotated(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices(['.', '-']).filter_map(|(at, mark)| {
        let digits = name[at + 1..].bytes().take_while(u8::is_ascii_digit).count();
        (digits >= if mark == "." { 1 } else { DATE_DIGITS }).then_some(&name[..at])
    })
}

/// The names from which a rotation may have made this one, by putting a number or a date before its
/// extension, as in `app.1.log`.
pub(crate) fn unnumbered(path: &Path) -> Vec<PathBuf> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let extension = path.extension().unwrap_or_default();
    let is_number =
        |text: &str| text.contains(char::is_numeric) && !text.contains(char::is_alphabetic);

    let starts = stem.match_indices(['.', '-']).map(|(at, _)| at);
    let stems = starts.filter(|at| is_number(&stem[*at..])).map(|at| &stem[..at]);
    stems.map(|stem| path.with_file_name(stem).with_added_extension(extension)).collect()
}

/// The logs of which a path may be a rotation: it has no more letters than they, except for `.gz`.
pub(crate) fn rotated_from(path: &Path) -> Vec<PathBuf> {
    let plain = unpacked(path);
    let name = String::from_utf8_lossy(file_name(&plain));
    let adds_no_letter = |log: &&str| !name[log.len()..].contains(char::is_alphabetic);

    let logs = unrotated(&name).filter(adds_no_letter).map(|log| path.with_file_name(log));
    logs.chain(is_gzip(path).then(|| plain.clone())).collect()
}

/// The number of rotations that a name such as `app.log.2` or `app.log.2.gz` shows.
pub(crate) fn generation(path: &Path) -> u16 {
    let plain = unpacked(path);
    let suffix = plain.extension().and_then(|it| it.to_str()).filter(|it| it.len() < DATE_DIGITS);
    suffix.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Whether two names differ only in their digits and a `.gz`, as the rotations of one log do.
pub(crate) fn are_of_one_series(one: &Path, other: &Path) -> bool {
    let [one, other] = [one, other].map(unpacked);
    let form = |path| file_name(path).iter().filter(|byte| !byte.is_ascii_digit());
    form(&one).eq(form(&other))
}

/// For a name with a date, what it has in common with the names of other days.
pub(crate) fn undated(path: &Path) -> Option<PathBuf> {
    let name = String::from_utf8_lossy(file_name(path));
    let mut numbers = name.split(|letter: char| !letter.is_ascii_digit());
    let date = numbers.find(|number| number.len() >= DATE_DIGITS)?;

    let (before, after) = name.split_once(date)?;
    let rest = after.replace(|letter: char| letter.is_ascii_digit(), "");
    Some(path.with_file_name(format!("{before}{rest}")))
}

/// A key by which a file is near its rotations, and near its copies in other directories.
pub(crate) fn sort_key(path: &Path) -> Vec<u8> {
    let name = file_name(path);
    let visible = name.strip_prefix(b".").unwrap_or(name);
    let stem = visible.split(|byte| *byte == b'.').next().unwrap_or_default();

    let directories = path.iter().rev().skip(1).map(OsStrExt::as_bytes);
    Vec::from_iter([stem].into_iter().chain(directories).chain([visible])).join(&0)
}

fn file_name(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_related_as_their_descriptions_say() {
        for (name, original, is_named, is_kept) in [
            ("app.log", "app.log", true, true),
            ("app.log.1", "app.log", true, true),
            ("app.log.2.gz", "app.log", true, true),
            ("app.log.2.gz", "app.log.1", true, false),
            ("app.log.1", "app.log.1.gz", true, true),
            ("app-1.log", "app.log", true, false),
            (".app.log.tmp", "app.log", true, false),
            ("old/app.log.1", "app.log", false, true),
            ("app2.log", "app.log", false, false),
            ("app.log", "app.log.1", false, false),
            ("job-10", "job-1", false, false),
        ] {
            let [name, original] = [name, original].map(Path::new);
            assert_eq!(is_named_after(name, original), is_named, "{name:?} {original:?}");
            assert_eq!(keeps_name(name, original), is_kept, "{name:?} {original:?}");
        }
    }

    #[test]
    fn only_a_date_is_left_out_of_a_name() {
        let undated = |name: &str| undated(Path::new(name));
        assert_eq!(undated("web1-2027-01-09.log"), undated("web1-2028-12-31.log"));
        assert_ne!(undated("web1-20270109.log"), undated("web2-20270110.log"));
        assert_eq!(undated("web12.log"), None);
    }
}
