//! A cursor over text in lower case, for the grammars of times and intervals.
//!
//! Invariant: a step that fails consumes nothing.

use std::ops::RangeInclusive;

/// The text that is still to be read.
#[derive(Clone, Copy)]
pub(super) struct Scan<'a>(pub(super) &'a str);

impl<'a> Scan<'a> {
    /// Makes one step of several.
    pub(super) fn attempt<T>(&mut self, steps: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let mut ahead = *self;
        steps(&mut ahead).inspect(|_| *self = ahead)
    }

    pub(super) fn take(&mut self, is_part: impl Fn(char) -> bool) -> &'a str {
        let taken;
        (taken, self.0) = self.0.split_at(self.0.find(|it| !is_part(it)).unwrap_or(self.0.len()));
        taken
    }

    /// One of these characters.
    pub(super) fn mark(&mut self, marks: &str) -> Option<char> {
        let mark = self.0.chars().next().filter(|it| marks.contains(*it))?;
        self.0 = &self.0[mark.len_utf8()..];
        Some(mark)
    }

    pub(super) fn sign(&mut self) -> Option<i32> {
        self.mark("+-\u{2212}").map(|it| if it == '+' { 1 } else { -1 })
    }

    /// Skips spaces, and a comma before them.
    pub(super) fn gap(&mut self) -> &mut Self {
        self.0 = self.0.strip_prefix(", ").unwrap_or(self.0).trim_start();
        self
    }

    /// The position of the next word among `words`, after a gap.
    pub(super) fn word(&mut self, words: &[&str]) -> Option<usize> {
        self.attempt(|scan| {
            let text = scan.gap().0;
            let after =
                |word| text.strip_prefix(word).filter(|it| !it.starts_with(char::is_alphabetic));
            let (at, rest) =
                words.iter().enumerate().find_map(|(at, it)| Some((at, after(*it)?)))?;
            scan.0 = rest;
            Some(at)
        })
    }

    pub(super) fn digits(&mut self) -> &'a str {
        self.take(|it| it.is_ascii_digit())
    }

    /// A number with this many digits, which no further digit follows.
    pub(super) fn number(&mut self, widths: RangeInclusive<usize>) -> Option<u32> {
        self.attempt(|scan| {
            Some(scan.digits()).filter(|it| widths.contains(&it.len()))?.parse().ok()
        })
    }

    /// A number after one of these characters.
    pub(super) fn after(&mut self, marks: &str, widths: RangeInclusive<usize>) -> Option<u32> {
        self.attempt(|scan| scan.mark(marks).and_then(|_| scan.number(widths)))
    }
}
