//! Compiles regular expressions in Java's dialect, in which the configurations of Amazon's agent
//! are written.
//!
//! Invariant: a construct has its meaning in Java, is refused, or gets a warning. The exception is
//! `.`, which matches more, so that no record is skipped for the sake of a rare line separator.

use anyhow::{Result, anyhow, bail};
use regex_lite::Regex;

const TOKEN: &str = concat!(
    r"(?s)^(?:\\Q.*?(?:\\E|$)|\\[pPx]\{\w*\}|\\0(?:[0-3][0-7]{2}|[0-7]{1,2})|\\c[@-_]",
    r"|\\x[[:xdigit:]]{2}|\\u[[:xdigit:]]{4}|\\?.)"
);
const POSIX: &str =
    "Lower Upper ASCII Alpha Digit Alnum Punct Graph Print Blank Cntrl XDigit Space";
const HORIZONTAL: &str = r"\t\x20\xA0\u1680\u180E\u2000-\u200A\u202F\u205F\u3000";
/// `\R` before a count, where Java does not take CRLF for two line breaks.
const WHOLE_BREAK: &str = r"(?:\r?\n|\r(?mR:^)|[\v\f\x85\u2028\u2029])";
const VERTICAL: &str = r"\n-\r\x85\u2028\u2029";

/// With `is_line`, the pattern is to be matched against one line with its ending.
pub(crate) fn compile(pattern: &str, is_line: bool, warnings: &mut Vec<String>) -> Result<Regex> {
    let mut warn = |what: &str| warnings.push(format!("in {pattern:?}, unlike in Java, {what}"));
    let tokens = Regex::new(TOKEN)?;
    let flags = Regex::new(r"^\?([a-zA-Z]*)(-[a-zA-Z]*)?([:)])")?;

    let mut rest = pattern;
    let mut out = String::from(if is_line { "(?R)" } else { "" });
    // Whether the flag `x` is set here, and around each open group.
    let mut is_spaced = false;
    let mut outer = vec![];
    let mut class = None::<Vec<&str>>;
    let mut is_repeated = false;

    while let Some(token) = tokens.find(rest).map(|it| it.as_str()) {
        let from = rest;
        rest = &rest[token.len()..];
        match (token, &mut class) {
            ("#", _) if is_spaced => {
                rest = rest.split_once('\n').map_or("", |it| it.1);
                continue;
            }
            (" " | "\t" | "\n" | "\r", _) if is_spaced => continue,
            (r"\Q\E", _) => continue,
            ("[", None) => class = Some(vec![]),
            ("[", Some(items)) if rest.starts_with(':') => {
                warn("[:name:] is a POSIX class");
                let (name, after) = from.split_at(from.find(":]").map_or(1, |at| at + 2));
                items.push(name);
                rest = after;
            }
            ("[", Some(_)) => bail!("{pattern:?} has a nested class, which is not supported"),
            ("]", Some(items)) if !matches!(items[..], [] | ["^"]) => {
                out += &format!("[{}]", members(items));
                class = None;
            }
            (_, Some(items)) => items.push(token),
            ("(", _) => {
                outer.push(is_spaced);
                out += token;
                let Some(found) = flags.captures(rest) else { continue };
                if found[1].contains(['u', 'U']) {
                    warn("classes and case are ASCII only, and the flag U makes repetitions lazy");
                }
                if found[1].contains('i') && (rest.contains(r"\P{U") || rest.contains(r"\P{L")) {
                    warn(r"the flag i lets \P{Upper} and \P{Lower} match every letter");
                }
                is_spaced = found[1].contains('x') || (is_spaced && !found[0].contains('x'));
                outer.pop_if(|_| &found[3] == ")");
                out += &found[0];
                rest = &rest[found[0].len()..];
                // A count after flags repeats nothing.
                out += if rest.starts_with('{') { "(?:)" } else { "" };
            }
            (")", _) => {
                is_spaced = outer.pop().unwrap_or(false);
                out += token;
            }
            ("$" | r"\Z" | r"\z", _) if is_line => {
                if token == r"\z" {
                    warn(r"\z also matches before the line ending");
                }
                out += "(?m:$)";
            }
            (r"\Z", _) => out += r"\z",
            (r"\R", _) if rest.starts_with('{') => out += WHOLE_BREAK,
            (r"\R", _) => out += &format!(r"(?:\r\n|[{VERTICAL}])"),
            (r"\H", _) => out += &format!("[^{HORIZONTAL}]"),
            (r"\V", _) => out += &format!("[^{VERTICAL}]"),
            ("+" | "{", _) if is_repeated => {
                warn("a quantifier after another repeats it, and is not possessive");
                out += token;
            }
            _ => out += &set(token).map_or_else(|| literal(token), |it| format!("[{it}]")),
        }

        let ends_count = || out.trim_end_matches(|it| "0123456789,}".contains(it)).ends_with('{');
        is_repeated = matches!(token, "*" | "+" | "?") || (token == "}" && ends_count());
    }

    out.extend(class.map(|_| '['));
    Regex::new(&out).map_err(|error| anyhow!("invalid regular expression {pattern:?}: {error}"))
}

/// The inside of a character class. A hyphen is literal unless it stands between two characters.
fn members(items: &[&str]) -> String {
    let mut rest = items.strip_prefix(&["^"]).unwrap_or(items);
    let mut out = "^".repeat(items.len() - rest.len());
    let one = |it: &str| if "-~]".contains(it) { format!(r"\{it}") } else { literal(it) };
    while let [first, after @ ..] = rest {
        rest = after;
        // At the start of a range, `\v` is the vertical tab.
        let set = set(first).filter(|_| *first != r"\v" || !after.starts_with(&["-"]));
        out += &set.clone().unwrap_or_else(|| one(first));
        if let (None, ["-", last, after @ ..]) = (set, rest) {
            out = format!("{out}-{}", one(last));
            rest = after;
        }
    }
    out
}

/// The members of a predefined class.
fn set(token: &str) -> Option<String> {
    match token.get(..2)? {
        r"\d" | r"\D" | r"\s" | r"\S" | r"\w" | r"\W" | "[:" => Some(token.into()),
        r"\h" => Some(HORIZONTAL.into()),
        r"\v" => Some(VERTICAL.into()),
        kind @ (r"\p" | r"\P") => {
            let name = POSIX.split(' ').find(|it| *it == token[2..].trim_matches(['{', '}']))?;
            Some(format!("[:{}{}:]", if kind == r"\P" { "^" } else { "" }, name.to_lowercase()))
        }
        _ => None,
    }
}

/// Writes escaped characters by their numbers. Any other token stays as it is.
fn literal(token: &str) -> String {
    let code = |it: char| format!(r"\U{:08X}", u32::from(it));
    match token.as_bytes() {
        [b'\\', b'Q', ..] => token[2..].trim_end_matches(r"\E").chars().map(code).collect(),
        [b'\\', b'0', _, ..] => code(u8::from_str_radix(&token[2..], 8).unwrap_or(0).into()),
        [b'\\', b'c', letter] => code((letter ^ 64).into()),
        br"\e" => code('\x1b'),
        [b'\\', it, ..] if !it.is_ascii_alphanumeric() => token[1..].chars().map(code).collect(),
        _ => token.into(),
    }
}
