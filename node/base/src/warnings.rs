//! What a node tells its operator beside the log: sentences that `tristream status` shows until they are over.
//!
//! Invariant: one sentence for each subject, so their number is bounded by what can go wrong. Must not know who
//! shows them.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The warnings of one node that hold now.
#[derive(Debug, Default)]
pub struct Warnings {
    by_subject: Mutex<BTreeMap<String, String>>,
}

impl Warnings {
    /// Warns of `subject`, in the place of its earlier warning. `text` is a sentence without a full stop that names
    /// what is wrong, and what to do.
    pub fn set(&self, subject: &str, text: String) {
        self.by_subject.lock().insert(subject.to_owned(), text);
    }

    /// The trouble with `subject` is over.
    pub fn clear(&self, subject: &str) {
        self.by_subject.lock().remove(subject);
    }

    /// All that hold, in a fixed order.
    pub fn texts(&self) -> Vec<String> {
        self.by_subject.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_one_warning_until_it_is_over() {
        let warnings = Warnings::default();
        warnings.set("clock", "the clock is slow".to_owned());
        warnings.set("az-b", "az-b does not answer".to_owned());
        warnings.set("clock", "the clock is fast".to_owned());
        assert_eq!(warnings.texts(), ["az-b does not answer", "the clock is fast"]);
        warnings.clear("az-b");
        warnings.clear("az-b");
        assert_eq!(warnings.texts(), ["the clock is fast"]);
    }
}
