//! Names of shards and clients, as small numbers.
//!
//! Invariant: equal texts have the same number in all histories of a process. A text is never
//! freed, so this is for the few names of a run, and not for its keys.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;
use std::sync::{LazyLock, PoisonError, RwLock};

use super::Map;

static NAMES: LazyLock<RwLock<Names>> = LazyLock::new(RwLock::default);

#[derive(Default)]
struct Names {
    texts: Vec<&'static str>,
    by_text: Map<&'static str, Name>,
}

/// A text that is quick to copy, compare and hash. It is ordered as the text.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Name(u32);

impl Name {
    /// The name with this text.
    pub fn of(text: &str) -> Name {
        if let Some(name) = NAMES.read().unwrap_or_else(PoisonError::into_inner).by_text.get(text) {
            return *name;
        }

        let Names { texts, by_text } = &mut *NAMES.write().unwrap_or_else(PoisonError::into_inner);
        let text = &*text.to_owned().leak();
        *by_text.entry(text).or_insert_with(|| {
            texts.push(text);
            Name(texts.len() as u32 - 1)
        })
    }

    /// Its text.
    pub fn as_str(self) -> &'static str {
        NAMES.read().unwrap_or_else(PoisonError::into_inner).texts[self.0 as usize]
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Name {
        Name::of(text)
    }
}

impl From<String> for Name {
    fn from(text: String) -> Name {
        Name::of(&text)
    }
}

impl Deref for Name {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Name) -> Ordering {
        if self == other { Ordering::Equal } else { self.as_str().cmp(other.as_str()) }
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Name) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}
