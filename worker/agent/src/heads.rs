//! Finds files by their first bytes, without a pass over all of them.
//!
//! Must not decide what is sent: equal first bytes only make a file worth comparing.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::tail::HEAD_BYTES;

/// The number by which its owner knows each file, under that file's first bytes.
#[derive(Default)]
pub(crate) struct Heads<N>(BTreeMap<Vec<u8>, Vec<N>>);

impl<N: Copy> Heads<N> {
    pub(crate) fn insert(&mut self, bytes: &[u8], number: N) {
        self.0.entry(head_of(bytes).to_vec()).or_default().push(number);
    }

    /// The files whose head is exactly this one, in the order of their insertion.
    pub(crate) fn equal_to(&self, head: &[u8]) -> impl Iterator<Item = N> {
        self.0.get(head).into_iter().flatten().copied()
    }

    /// The files whose head begins with these bytes, or equals them.
    pub(crate) fn beginning_with(&self, bytes: &[u8]) -> impl Iterator<Item = N> {
        self.lists_beginning_with(bytes).flatten().copied()
    }

    /// The same files, as one list for each head, in the order of their insertion.
    pub(crate) fn lists_beginning_with(&self, bytes: &[u8]) -> impl Iterator<Item = &[N]> {
        let later = self.0.range::<[u8], _>((Bound::Included(bytes), Bound::Unbounded));
        let longer = later.take_while(move |(head, _)| head.starts_with(bytes));
        longer.map(|(_, numbers)| numbers.as_slice())
    }

    /// The files whose head agrees with these bytes as far as both reach.
    pub(crate) fn agreeing_with(&self, bytes: &[u8]) -> impl Iterator<Item = N> {
        let head = head_of(bytes);
        let shorter = (0..head.len()).flat_map(move |length| self.equal_to(&head[..length]));
        shorter.chain(self.beginning_with(head))
    }
}

/// As many first bytes as a cursor keeps.
fn head_of(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(HEAD_BYTES as usize)]
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: usize = HEAD_BYTES as usize;

    /// Every text of up to three letters, alone and at the end of the longest head.
    fn texts() -> Vec<Vec<u8>> {
        let ends = "|a|b|aa|ab|ba|bb|aaa|aab|aba|abb|baa|bab|bba|bbb".split('|');
        let starts = [String::new(), "a".repeat(LONGEST - 2)];
        ends.flat_map(|end| starts.clone().map(|start| (start + end).into_bytes())).collect()
    }

    fn sorted(numbers: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut numbers = Vec::from_iter(numbers);
        numbers.sort_unstable();
        numbers
    }

    #[test]
    fn each_lookup_finds_what_a_pass_over_all_files_would() {
        let distinct = texts().into_iter().filter(|text| text.len() <= LONGEST);
        let files = Vec::from_iter(distinct.flat_map(|text| [text.clone(), text]));
        let mut heads = Heads::default();
        for (number, head) in files.iter().enumerate() {
            heads.insert(head, number);
        }

        let all = |is_wanted: &dyn Fn(&[u8]) -> bool| {
            sorted((0..files.len()).filter(|number| is_wanted(&files[*number])))
        };
        for bytes in texts() {
            let agrees = |head: &[u8]| head.starts_with(&bytes) || bytes.starts_with(head);
            assert_eq!(sorted(heads.equal_to(&bytes)), all(&|head| head == bytes));
            assert_eq!(sorted(heads.beginning_with(&bytes)), all(&|head| head.starts_with(&bytes)));
            assert_eq!(sorted(heads.agreeing_with(&bytes)), all(&agrees));
        }
    }
}
