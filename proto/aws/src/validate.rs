//! The constraints of a service model, and AWS's messages for violations.
//!
//! An operation collects all violations of a request before it looks anything up, and the error
//! lists the first ten, in the order of the checks. Must not know what members mean.

use std::fmt::Display;
use std::sync::OnceLock;

use regex::bytes::{Regex, RegexBuilder};

use crate::{Exception, echo};

/// The most violations that one error lists.
const VIOLATIONS_MAX: usize = 10;

/// Violations found so far.
#[derive(Default)]
pub struct Checks {
    texts: Vec<String>,
    /// Whether some violation counts unconditionally.
    certain: bool,
}

/// Members violate constraints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidationError(String);

impl ValidationError {
    /// AWS's message.
    pub fn into_message(self) -> String {
        self.0
    }
}

impl From<ValidationError> for Exception {
    fn from(error: ValidationError) -> Exception {
        Exception::validation().with_message(error.0)
    }
}

/// A regular expression of a service model, which is compiled at its first use.
///
/// As in AWS's Java, it must match the whole text, `\d` and `\s` are ASCII, and `.` matches neither
/// `\n` nor `\r`. It is matched byte by byte, so limit the length of a text with [`Text`] and not
/// with a counted `.`.
pub struct Pattern {
    text: &'static str,
    compiled: OnceLock<Regex>,
}

impl Pattern {
    /// A pattern as errors quote it.
    pub const fn new(text: &'static str) -> Pattern {
        Pattern { text, compiled: OnceLock::new() }
    }

    /// Whether the whole text matches, in time that is linear in its length.
    ///
    /// # Panics
    /// The pattern is not a valid regular expression.
    pub fn matches(&self, text: &str) -> bool {
        let compile = || {
            let mut builder = RegexBuilder::new(&format!(r"\A(?:{})\z", self.text));
            builder.unicode(false).crlf(true).build().expect("the patterns of a model are valid")
        };
        self.compiled.get_or_init(compile).is_match(text.as_bytes())
    }
}

/// The constraints on a string member.
#[derive(Clone, Copy)]
pub struct Text {
    min: usize,
    max: usize,
    pattern: Option<&'static Pattern>,
}

impl Text {
    /// A string of `min` to `max` characters.
    pub const fn new(min: usize, max: usize) -> Text {
        Text { min, max, pattern: None }
    }

    /// Also requires a pattern.
    #[must_use]
    pub const fn matching(self, pattern: &'static Pattern) -> Text {
        Text { pattern: Some(pattern), ..self }
    }
}

impl Checks {
    /// No violation yet.
    pub fn new() -> Checks {
        Checks::default()
    }

    fn violated(&mut self, value: Option<&dyn Display>, path: &str, constraint: &dyn Display) {
        self.certain = true;
        if self.texts.len() >= VIOLATIONS_MAX {
            return;
        }
        let value =
            value.map_or("null".to_owned(), |value| format!("'{}'", echo(&value.to_string())));
        self.texts
            .push(format!("Value {value} at '{path}' failed to satisfy constraint: {constraint}"));
    }

    /// The member must be there.
    pub fn required<T>(&mut self, path: &str, value: &Option<T>) {
        if value.is_none() {
            self.violated(None, path, &"Member must not be null");
        }
    }

    /// The member must be there, unless something that is looked up later makes it optional.
    pub fn required_conditionally<T>(&mut self, path: &str, value: &Option<T>) {
        let certain = self.certain;
        self.required(path, value);
        self.certain = certain;
    }

    /// A text, if there is one.
    pub fn text(&mut self, path: &str, value: Option<&str>, rule: Text) {
        let Some(text) = value else { return };
        if let Some(pattern) = rule.pattern
            && !pattern.matches(text)
        {
            let constraint =
                format!("Member must satisfy regular expression pattern: {}", pattern.text);
            self.violated(Some(&text), path, &constraint);
        }
        self.length(path, text.chars().count(), &text, rule.min, rule.max);
    }

    /// A text that must be one of `names`, which are in AWS's order.
    pub fn one_of(&mut self, path: &str, value: Option<&str>, names: &[&str]) {
        if let Some(text) = value
            && !names.contains(&text)
        {
            let set = names.join(", ");
            let constraint = format!("Member must satisfy enum value set: [{set}]");
            self.violated(Some(&text), path, &constraint);
        }
    }

    /// A length in whatever unit; `shown` stands for the value.
    pub fn length(
        &mut self,
        path: &str,
        length: usize,
        shown: &dyn Display,
        min: usize,
        max: usize,
    ) {
        const LENGTH: &str = "Member must have length";
        if length > max {
            self.violated(Some(shown), path, &format!("{LENGTH} less than or equal to {max}"));
        }
        if length < min {
            self.violated(Some(shown), path, &format!("{LENGTH} greater than or equal to {min}"));
        }
    }

    /// An integer, if there is one.
    pub fn integer(&mut self, path: &str, value: Option<i64>, min: i64, max: i64) {
        const VALUE: &str = "Member must have value";
        let Some(n) = value else { return };
        if n > max {
            self.violated(Some(&n), path, &format!("{VALUE} less than or equal to {max}"));
        }
        if n < min {
            self.violated(Some(&n), path, &format!("{VALUE} greater than or equal to {min}"));
        }
    }

    /// The bytes of a blob.
    pub fn blob(&mut self, path: &str, length: usize, max: usize) {
        let shown = format!("java.nio.HeapByteBuffer[pos=0 lim={length} cap={length}]");
        self.length(path, length, &shown, 0, max);
    }

    /// Any other constraint on a value that is there.
    pub fn broken(&mut self, path: &str, shown: &dyn Display, constraint: &dyn Display) {
        self.violated(Some(shown), path, constraint);
    }

    /// Fails with the violations, if there are any.
    pub fn finish(self) -> Result<(), ValidationError> {
        self.finish_conditionally()?.map_or(Ok(()), Err)
    }

    /// The same, but returns the error if all violations are conditional, so that the caller can
    /// decide.
    pub fn finish_conditionally(self) -> Result<Option<ValidationError>, ValidationError> {
        let count = self.texts.len();
        if count == 0 {
            return Ok(None);
        }
        let plural = if count == 1 { "error" } else { "errors" };
        let violations = self.texts.join("; ");
        let error = ValidationError(format!("{count} validation {plural} detected: {violations}"));
        if self.certain { Err(error) } else { Ok(Some(error)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static NAME_PATTERN: Pattern = Pattern::new("[a-zA-Z0-9_.-]+");
    static NAME: Text = Text::new(1, 128).matching(&NAME_PATTERN);

    fn message(fill: impl FnOnce(&mut Checks)) -> String {
        let mut checks = Checks::new();
        fill(&mut checks);
        match checks.finish() {
            Err(ValidationError(message)) => message,
            other => panic!("no violation: {other:?}"),
        }
    }

    #[test]
    fn a_missing_member_is_null_without_quotes() {
        assert_eq!(
            message(|checks| checks.required("streamName", &None::<String>)),
            "1 validation error detected: Value null at 'streamName' failed to satisfy constraint: \
             Member must not be null"
        );
    }

    #[test]
    fn an_empty_name_breaks_two_rules() {
        assert_eq!(
            message(|checks| checks.text("streamName", Some(""), NAME)),
            "2 validation errors detected: Value '' at 'streamName' failed to satisfy constraint: \
             Member must satisfy regular expression pattern: [a-zA-Z0-9_.-]+; Value '' at \
             'streamName' failed to satisfy constraint: Member must have length greater than or \
             equal to 1"
        );
    }

    #[test]
    fn numbers_blobs_and_sets_are_told_in_awss_words() {
        let told = message(|checks| {
            checks.integer("limit", Some(0), 1, 10_000);
            checks.integer("limit", Some(10_001), 1, 10_000);
            checks.blob("data", 1_048_577, 1_048_576);
            checks.one_of("shardIteratorType", Some("x"), &["LATEST", "TRIM_HORIZON"]);
        });
        for part in [
            "4 validation errors detected: ",
            "Value '0' at 'limit' failed to satisfy constraint: Member must have value greater than or equal to 1; ",
            "Value '10001' at 'limit' failed to satisfy constraint: Member must have value less than or equal to 10000; ",
            "Value 'java.nio.HeapByteBuffer[pos=0 lim=1048577 cap=1048577]' at 'data' failed to satisfy constraint: Member must have length less than or equal to 1048576; ",
            "Value 'x' at 'shardIteratorType' failed to satisfy constraint: Member must satisfy enum value set: [LATEST, TRIM_HORIZON]",
        ] {
            assert!(told.contains(part), "{told}");
        }
    }

    #[test]
    fn at_most_ten_violations_are_told() {
        let told = message(|checks| {
            for _ in 0..12 {
                checks.required("x", &None::<u8>);
            }
        });
        assert!(told.starts_with("10 validation errors detected: "), "{told}");
        assert_eq!(told.matches("Value null").count(), 10);
    }

    #[test]
    fn a_very_long_value_is_not_repeated_in_full() {
        let long = "ü".repeat(1 << 20);
        let told = message(|checks| checks.text("partitionKey", Some(&long), NAME));
        assert!(told.len() < 3 * (64 << 10), "{}", told.len());
        assert!(told.contains("üü' at 'partitionKey'"));
    }

    #[test]
    fn a_pattern_matches_the_whole_text_as_in_java() {
        for (pattern, good, bad) in [
            ("a|b", "b", &["ab", "a\n", "\nb"][..]),
            (r"\d+", "12", &["", "1x", "١"]),
            (r"a.*\/\S", "aü/b", &["a\n/b", "a\r/b", "a/ "]),
        ] {
            let pattern = Pattern::new(pattern);
            assert!(pattern.matches(good), "{good}");
            for text in bad {
                assert!(!pattern.matches(text), "{text:?}");
            }
        }
    }

    #[test]
    fn a_conditional_violation_alone_is_left_to_the_caller() {
        let with = |other: Option<u8>| {
            let mut checks = Checks::new();
            checks.required_conditionally("key", &None::<u8>);
            checks.required("other", &other);
            checks.finish_conditionally()
        };
        assert!(matches!(with(Some(1)), Ok(Some(_))));
        assert!(with(None).unwrap_err().0.starts_with("2 validation errors"));
    }
}
