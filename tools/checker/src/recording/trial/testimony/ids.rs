//! Finds the ID of a record, and the IDs in a line of output.
//!
//! Invariant: an ID is never found within a longer number or word, and a short number only where
//! it cannot be a count or an amount.

use std::collections::{BTreeSet, HashMap};
use std::str::FromStr;

use anyhow::ensure;
use regex_lite::Regex;
use serde_json::Value;

/// A number with fewer digits may well occur in a line by chance.
const DISTINCT_DIGITS: usize = 7;

/// Where a record has its ID.
#[derive(Clone, Debug, Default)]
pub enum IdRule {
    /// Its whole text is the ID.
    #[default]
    Whole,
    /// In this field of its JSON. Dots separate nested fields.
    Field(String),
    /// In the first group of this expression, or else in its whole match.
    Pattern(Regex),
}

impl FromStr for IdRule {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<IdRule> {
        ensure!(!text.is_empty(), "expected a field such as order.id, or /EXPRESSION/");
        match text.strip_prefix('/').and_then(|rest| rest.strip_suffix('/')) {
            Some(pattern) => Ok(IdRule::Pattern(Regex::new(pattern)?)),
            None => Ok(IdRule::Field(text.to_owned())),
        }
    }
}

impl IdRule {
    /// The ID in this text, if it has one.
    pub(super) fn id_in(&self, text: &str) -> Option<String> {
        let id = match self {
            IdRule::Whole => text.trim().to_owned(),
            IdRule::Field(path) => field_in(text, path)?,
            IdRule::Pattern(pattern) => {
                let groups = pattern.captures(text)?;
                groups.get(1).or(groups.get(0))?.as_str().to_owned()
            }
        };
        (!id.is_empty()).then_some(id)
    }
}

fn field_in(text: &str, path: &str) -> Option<String> {
    let json: Value = serde_json::from_str(text).ok()?;
    let nested = || path.split('.').try_fold(&json, |outer, name| outer.get(name));
    match json.get(path).or_else(nested)? {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// The IDs of the records so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Ids {
    /// The first record with each.
    owners: HashMap<String, usize>,
    /// The lengths of those that count anywhere in a line.
    lengths: BTreeSet<usize>,
}

impl Ids {
    /// Returns the first record that has this ID.
    pub(super) fn add(&mut self, id: String, record: usize) -> usize {
        if !is_short_number(&id) {
            self.lengths.insert(id.len());
        }
        *self.owners.entry(id).or_insert(record)
    }

    /// The records that a line names, each once, in its order.
    pub(super) fn find(&self, rule: &IdRule, line: &str) -> Vec<usize> {
        let mut found = Vec::new();
        let mut start = 0;
        while start < line.len() {
            let Some((record, length)) = self.longest_at(line, start) else {
                start += 1;
                continue;
            };
            if !found.contains(&record) {
                found.push(record);
            }
            start += length;
        }

        if found.is_empty() {
            let ids = [IdRule::Whole.id_in(line), rule.id_in(line)];
            found.extend(ids.iter().flatten().find_map(|id| self.owners.get(id)));
        }
        found
    }

    /// The record whose ID begins at this byte, and the length of that ID.
    fn longest_at(&self, line: &str, start: usize) -> Option<(usize, usize)> {
        self.lengths.iter().rev().find_map(|&length| {
            let word = line.get(start..start + length)?;
            let is_candidate = stands_alone(line, start, word) && !is_short_number(word);
            let record = is_candidate.then(|| self.owners.get(word))??;
            Some((*record, length))
        })
    }
}

fn is_number(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_short_number(word: &str) -> bool {
    word.len() < DISTINCT_DIGITS && is_number(word)
}

/// Whether `word`, which begins at `start`, is no part of a longer number or word.
fn stands_alone(line: &str, start: usize, word: &str) -> bool {
    let continues = |neighbor: Option<char>, edge: Option<char>| {
        let Some((neighbor, edge)) = neighbor.zip(edge) else { return false };
        if is_number(word) {
            neighbor.is_ascii_digit()
        } else {
            neighbor.is_alphanumeric() && edge.is_alphanumeric()
        }
    };

    let before = line[..start].chars().next_back();
    let after = line[start + word.len()..].chars().next();
    !continues(before, word.chars().next()) && !continues(after, word.chars().next_back())
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn ids_of(all: &[&str]) -> Ids {
        let mut ids = Ids::default();
        for (record, id) in all.iter().enumerate() {
            ids.add((*id).to_owned(), record);
        }
        ids
    }

    #[test]
    fn a_rule_names_a_field_or_an_expression() {
        let id = |rule: &str, text| rule.parse::<IdRule>().unwrap().id_in(text);
        assert_eq!(id("order.id", r#"{"order": {"id": 17}}"#).as_deref(), Some("17"));
        assert_eq!(id("order.id", r#"{"order.id": "a"}"#).as_deref(), Some("a"));
        assert_eq!(id("/n=(\\d+)/", "at=5 n=17").as_deref(), Some("17"));
        assert_eq!(id("/o-\\d+/", "an o-17").as_deref(), Some("o-17"));
        assert_eq!(id("id", "no JSON"), None);
        assert_eq!(id("id", r#"{"id": ""}"#), None);
        assert!("/(/".parse::<IdRule>().is_err());
    }

    #[test]
    fn an_id_is_found_only_where_it_stands_alone() {
        let ids = ids_of(&["order-1", "order-17", "1234567", "25", "order-1-b"]);
        let rule = "id".parse().unwrap();
        for (line, expected) in [
            ("billed order-17, order-1 and order-17", &[1, 0][..]),
            ("order-1-b", &[4]),
            ("order-18 reorder-1", &[]),
            ("bill1234567|é", &[2]),
            ("at 12345678", &[]),
            ("fetched 25 records", &[]),
            (" 25\r", &[3]),
            (r#"{"id": 25}"#, &[3]),
        ] {
            assert_eq!(ids.find(&rule, line), expected, "{line}");
        }
    }

    #[test]
    fn ids_are_found_in_their_order_among_any_other_text() {
        let all = ["é-1", "é-12", "700000001", "{\"a\": 1}"];
        let ids = ids_of(&all);
        for seed in 0..500 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let mut line = String::new();
            let mut expected = Vec::new();
            for (record, id) in all.iter().enumerate() {
                for _ in 0..rng.random_range(0..6) {
                    line.push(*['é', '日', '-', '7', '0', '{', ' '].choose(rng).unwrap());
                }
                if rng.random() {
                    line += &format!(" {id} ");
                    expected.push(record);
                }
            }
            assert_eq!(ids.find(&IdRule::Whole, &line), expected, "seed {seed}: {line}");
        }
    }
}
