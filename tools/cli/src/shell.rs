//! Quotes words in the commands that messages advise, so that a user can paste them into a shell.

use std::ffi::OsStr;

/// The text as one word of a shell.
pub fn quoted(text: impl AsRef<OsStr>) -> String {
    // It refuses only a NUL, which no command can have.
    shlex::try_quote(&text.as_ref().to_string_lossy()).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_words_of_a_shell() {
        assert_eq!(quoted("/a/b-c_1.pem"), "/a/b-c_1.pem");
        assert_eq!(quoted("/it's here"), r#""/it's here""#);
    }
}
