//! What `agent.json` may contain beyond JSON and glob patterns: comments, and alternatives in
//! braces.

use std::io::Read;

use anyhow::{Context, ensure};
use json_comments::StripComments;
use regex_lite::Regex;

const PATTERNS_MAX: usize = 1024;

/// Replaces comments by spaces, so that the positions in error messages stay right.
pub(crate) fn without_comments(text: &str) -> anyhow::Result<String> {
    let mut plain = Vec::new();
    let read = StripComments::new(text.as_bytes()).read_to_end(&mut plain);
    read.context("it has a stray slash, or a comment or string that does not end")?;

    for (line_feed, _) in text.match_indices('\n') {
        plain[line_feed] = b'\n';
    }
    Ok(String::from_utf8(plain)?)
}

/// The patterns that one with `{a,b}` stands for. The first is the pattern itself, because a name
/// may contain braces. `globset` would match them, but not tell which directories to list.
pub(crate) fn alternatives(pattern: &str) -> anyhow::Result<Vec<String>> {
    // Braces and commas within a character class are literal.
    let tokens = Regex::new(r"(?s)\[!?.[^\]]*\]|[{,}]")?;
    let mut done = vec![pattern.to_owned()];
    let mut open = vec![pattern.to_owned()];
    let mut count = 1;
    while let Some(text) = open.pop() {
        // The positions of the first group's braces and commas.
        let mut marks = Vec::<usize>::new();
        let mut depth = 0_usize;
        let is_closed = tokens.find_iter(&text).any(|token| {
            depth += usize::from(token.as_str() == "{");
            marks.extend((depth == 1 && token.len() == 1).then_some(token.start()));
            depth = depth.saturating_sub(usize::from(token.as_str() == "}"));
            depth == 0 && !marks.is_empty()
        });
        if is_closed {
            let before = &text[..marks[0]];
            let after = &text[marks[marks.len() - 1] + 1..];
            let parts = marks.windows(2).rev().map(|it| &text[it[0] + 1..it[1]]);
            open.extend(parts.map(|part| format!("{before}{part}{after}")));
            count += marks.len() - 2;
            ensure!(count <= PATTERNS_MAX, "{pattern} has more than {PATTERNS_MAX} alternatives");
        } else if text != pattern {
            done.push(text);
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn braces_nest_and_are_limited() {
        assert_eq!(alternatives("}{a,{b,}c}{").unwrap()[1..], ["}a{", "}bc{", "}c{"]);
        assert!(alternatives(&"{a,b}".repeat(11)).is_err());
    }

    proptest! {
        #![proptest_config(crate::seeded(128))]
        #[test]
        fn comments_vanish_and_strings_stay(text in r#"[é/*"\\\n]{0,8}"#, note in r#"[é/"\\]{0,5}"#) {
            let file = format!("/*{note}\n**/[{0}, //{note}\n{0}]//{note}", json!(text));
            let plain = without_comments(&file).unwrap();
            prop_assert_eq!(serde_json::from_str::<Value>(&plain).unwrap(), json!([text, text]));
            prop_assert_eq!(plain.lines().count(), 3);
        }

        #[test]
        fn groups_multiply(
            groups in prop::collection::vec(prop::collection::vec(r"([aé*]|\[[{,}\]]\]){0,2}", 1..4), 1..4),
        ) {
            let mut pattern = String::new();
            let mut expected = vec![String::new()];
            for group in groups {
                pattern += &format!("{{{}}},", group.join(","));
                let longer = expected.iter().flat_map(|a| group.iter().map(move |b| format!("{a}{b},")));
                expected = longer.collect();
            }
            prop_assert_eq!(&alternatives(&pattern).unwrap()[1..], &expected[..]);
        }
    }
}
