//! The `OutputKeyTemplate` of a channel.
//!
//! Invariants: a key depends only on its batch and the template, and two batches never share one.
//! Every key of an accepted template is a path within its bucket.

use tristream_proto::domain::Timestamp;

use crate::Invalid;
use crate::objects::{DIGITS, ID, Shape};
use crate::prefix::{is_key, utc, uuid};

const KEY_BYTES_MAX: usize = 1024;
const TIMES: [(&str, &str); 6] =
    [("yyyy", "%Y"), ("yy", "%y"), ("MM", "%m"), ("dd", "%d"), ("HH", "%H"), ("mm", "%M")];

/// A parsed template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    /// What precedes the unique suffix, as a `strftime` format. Only the times contribute a `%`.
    format: String,
    /// What follows it.
    extension: String,
}

impl Template {
    /// `names` are the variables with fixed values, and `extension` is that of the compression.
    fn parse(text: &str, names: &[(&str, &str)], extension: &str) -> Result<Template, String> {
        let mut parts = text.split("!{");
        let mut format = literal(parts.next().unwrap_or_default())?.to_owned();
        let mut ending = "";

        for part in parts {
            let (name, rest) = part.split_once('}').ok_or("has a variable without an end")?;
            format += std::mem::take(&mut ending);
            if let Some((_, field)) = TIMES.iter().find(|it| it.0 == name) {
                format += field;
            } else if let Some((_, value)) = names.iter().find(|it| it.0 == name) {
                format += literal(value)?;
            } else if name == "extension" {
                ending = extension;
            } else if let Some(own) = name.strip_prefix("extension:") {
                ending = literal(own)?;
            } else {
                return Err(format!("has the unknown variable !{{{name:.64}}}"));
            }
            if !rest.is_empty() {
                format += std::mem::take(&mut ending);
                format += literal(rest)?;
            }
        }

        let template = Template { format, extension: ending.to_owned() };
        let key = template.key(Timestamp(0), 0);
        if key.len() > KEY_BYTES_MAX {
            return Err(format!(
                "must give keys of at most {KEY_BYTES_MAX} bytes with their suffix"
            ));
        }
        if !is_key(&key) || key.starts_with('.') || text.ends_with('/') {
            let rule = "must give a path that does not begin with a period, and whose segments \
                        have 1 to 255 bytes and are not `.` or `..`";
            return Err(rule.to_owned());
        }
        Ok(template)
    }

    pub(super) fn new(
        text: &str,
        names: &[(&str, &str)],
        extension: &str,
    ) -> Result<Template, Invalid> {
        Template::parse(text, names, extension)
            .map_err(|why| Invalid(format!("OutputKeyTemplate {why}.")))
    }

    /// The key for a batch with this `id`, whose oldest record arrived at `time`.
    pub fn key(&self, time: Timestamp, id: u128) -> String {
        format!("{}-{}{}", utc(time).format(&self.format), uuid(id), self.extension)
    }

    /// All that [`key`](Self::key) can return.
    pub(crate) fn shape(&self) -> Shape {
        let mut shape = vec![(self.fixed_part().to_owned(), "")];
        for part in self.format.split('%').skip(1) {
            shape.extend([(String::new(), DIGITS), (part[1..].to_owned(), "")]);
        }
        shape.extend([("-".to_owned(), ID), (self.extension.clone(), "")]);
        shape
    }

    /// The text with which all of its keys begin.
    pub(super) fn fixed_part(&self) -> &str {
        self.format.split('%').next().unwrap_or_default()
    }
}

fn literal(text: &str) -> Result<&str, String> {
    match text.chars().find(|c| !c.is_ascii_alphanumeric() && !"!-_'.*()/=:".contains(*c)) {
        Some(c) => Err(format!("must not contain {c:?} as text")),
        None => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    /// 2026-09-30 23:59:59.
    const TIME: Timestamp = Timestamp(1_790_812_799_000);
    #[rustfmt::skip]
    const PIECES: &[(&str, &str)] = &[
        ("!{yyyy}", "2026"), ("!{yy}", "26"), ("!{MM}", "09"), ("!{dd}", "30"), ("!{HH}", "23"), ("!{mm}", "59"),
        ("!{name}", "n"), ("!{extension}", ".gz"), ("!{extension:.a.b}", ".a.b"), ("/y=", "/y="), ("!", "!"),
    ];

    fn parse(text: &str) -> Result<Template, Invalid> {
        Template::new(text, &[("name", "n"), ("dots", "..")], ".gz")
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), cases: 2000, ..Config::default() })]

        #[test]
        fn variables_are_replaced_and_the_suffix_precedes_a_final_extension(
            pieces in prop::collection::vec(select(PIECES), 1..8),
            id: u128,
        ) {
            let (text, mut key): (String, String) = pieces.iter().copied().unzip();
            let last = pieces.last().filter(|it| it.0.contains("extension"));
            key.insert_str(key.len() - last.map_or(0, |it| it.1.len()), &format!("-{}", uuid(id)));
            prop_assert_eq!(parse(&format!("a{text}")).unwrap().key(TIME, id), format!("a{key}"));
        }

        #[test]
        fn any_text_is_refused_or_gives_keys_within_the_bucket(
            text in r"(!\{(dots|yy|extension(:[./%a]{0,3})?)\}|!\{|[/.]|a{1,250}/?|[}%\\é]){0,9}",
            time in 0..4_000_000_000_000u64,
        ) {
            if let Ok(template) = parse(&text) {
                let key = template.key(Timestamp(time), u128::MAX);
                prop_assert!(key.split('/').all(|it| !["", ".", ".."].contains(&it) && it.len() < 256));
                prop_assert!(key.len() <= 1024);
                prop_assert!(key.starts_with(template.fixed_part()));
                prop_assert_ne!(key, template.key(Timestamp(time), 1));
            }
        }
    }
}
