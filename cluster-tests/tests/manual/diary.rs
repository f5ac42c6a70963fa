//! Pages state the present: no dates, seeds or commits. Only docs/reference/performance.md names
//! the days of its figures, and only the upgrade page the commits of releases.

use super::page::Page;

/// The page that may name dates.
const MEASURED: &str = "docs/reference/performance.md";
/// The page that may name commits, because two releases have the same version.
const RELEASES: &str = "docs/operating/upgrade.md";
/// A version of the Kinesis API is called by its date.
const API_VERSION: &str = "2013-12-02";
const SEED_DIGITS_MIN: usize = 6;
const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

/// The dates, seeds and commits of a page, with their lines.
pub(super) fn faults(page: &Page) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in (1..).zip(page.text.lines()) {
        let mut tell = |what: &str, word: &str| {
            found.push(format!("{}:{number}: {what} {word}", page.path.display()));
        };
        for date in dates(line).iter().filter(|date| *date != API_VERSION) {
            if !page.path.ends_with(MEASURED) {
                tell("the date", date);
            }
        }
        for word in words(line).filter(|word| is_commit(word)) {
            if !page.path.ends_with(RELEASES) {
                tell("the commit", word);
            }
        }
        if line.to_lowercase().contains("seed") {
            let line = line.replace([',', '_'], "");
            for word in words(&line).filter(|word| word.len() >= SEED_DIGITS_MIN && is_number(word))
            {
                tell("the seed", word);
            }
        }
    }
    found
}

/// An identifier with dashes, such as a UUID, is one word.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').filter(|word| !word.is_empty())
}

fn is_number(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}

/// `2026-01-31`, `31 January` and `January 2026`. A point in time, such as `2026-01-31T10:00:00Z`,
/// is a value.
fn dates(line: &str) -> Vec<String> {
    let words: Vec<&str> = words(line).collect();
    let is_day = |word: &&&str| {
        let parts: Vec<&str> = word.split('-').collect();
        parts.iter().map(|part| part.len()).eq([4, 2, 2])
            && parts.iter().all(|part| is_number(part))
    };
    let days = words.iter().filter(is_day).map(|word| (*word).to_owned());
    let named = words.windows(2).filter(|pair| {
        let beside =
            |month: usize, number: usize| MONTHS.contains(&pair[month]) && is_number(pair[number]);
        beside(0, 1) || beside(1, 0)
    });
    days.chain(named.map(|pair| pair.join(" "))).collect()
}

/// A hash as git writes it, short or whole.
fn is_commit(word: &str) -> bool {
    let is_hash = word.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    let mixed = word.bytes().any(|b| b.is_ascii_digit()) && !is_number(word);
    matches!(word.len(), 7..=12 | 40) && is_hash && mixed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        faults(&Page { path: path.into(), text: text.to_owned() }).len()
    }

    #[test]
    fn a_diary_is_seen() {
        for bad in [
            "Measured on 2026-01-31.",
            "Since 31 January it holds.",
            "(January 2026)",
            "Seed 4711223 found it.",
            "`simulate --from 4,711,223 --seeds 1`",
            "TRISTREAM_SEED=4711223 cargo test",
            "As of 0a1b2c3.",
            "0123456789abcdef0123456789abcdef01234567",
        ] {
            assert_eq!(found("docs/internals/testing.md", bad), 1, "{bad}");
        }
    }

    #[test]
    fn values_are_none() {
        for good in [
            "--from 2026-01-31T10:00:00Z",
            "cluster 1835e2ef-cfe1-45d8-92ed-1ffc88f8b03c",
            "`simulate --from 1 --seeds 5000`",
            "268435456 bytes",
            "Kinesis (2013-12-02)",
            "May hold 3 records, defaced or 12345678",
        ] {
            assert_eq!(found("docs/internals/testing.md", good), 0, "{good}");
        }
    }

    #[test]
    fn the_page_of_the_figures_names_their_days() {
        assert_eq!(found("docs/reference/performance.md", "2026-01-31"), 0);
        assert_eq!(found("docs/reference/performance.md", "0a1b2c3"), 1);
    }
}
