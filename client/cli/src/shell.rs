//! Writes paths into the commands that messages advise, so that a user can paste them into a shell.

use std::path::Path;

/// The path as one word of a shell.
pub fn quoted(path: &Path) -> String {
    let path = path.display().to_string();
    let is_plain = path.chars().all(|letter| letter.is_alphanumeric() || "/._-+".contains(letter));
    if is_plain { path } else { format!("'{}'", path.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_words_of_a_shell() {
        assert_eq!(quoted(Path::new("/a/b-c_1.pem")), "/a/b-c_1.pem");
        assert_eq!(quoted(Path::new("/it's here")), r"'/it'\''s here'");
    }
}
