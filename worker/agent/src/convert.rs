//! The `dataProcessingOptions`: joins the lines of a record, converts CSV and log lines to JSON,
//! and adds metadata.
//!
//! Invariant: a value never lands in the field of another. The caller learns of every row that is
//! padded or cut, and the members of an object are in the order of their names.

use anyhow::{bail, ensure};
use regex_lite::Regex;
use serde_json::json;
use tristream_cli::when;
use tristream_proto::domain::Timestamp;

use crate::csv::{self, Delimiter, Row};
use crate::dialect;

/// The host, identity and user of an access log. A user may have spaces, and other text may precede
/// the host, only where that cannot be mistaken for further fields.
const CLIENTS: [&str; 3] = [
    r"^(\S+) (\S+) (\S+)",
    r#"^(\S+) (-) ([^\s\["-]\S*(?: +[^\s\["-]\S*)+)"#,
    r#" (\d+(?:\.\d+){3}|[\da-f]*:[\da-f]*:[\da-f:.]*) (-) (-|[^\s\["-]\S*(?: +[^\s\["-]\S*)*)"#,
];
const ACCESS: &str = r#" \[([^\]]+)\] "((?:[^"\\]|\\.)*)" (\d{3}|-) (\d+|-)"#;
const ACCESS_NAMES: &str = "host ident authuser datetime request response bytes";
const COMBINED: &str = r#" "((?:[^"\\]|\\.)*)" "((?:[^"\\]|\\.)*)""#;
const ERROR: &str = concat!(
    r"(?s)^\[([^\]]+)\] \[(?:([^:\]]*):)?([^\]]+)\](?: \[pid (\d+)(?::tid (\d+))?\])?",
    r"(?: \[client:? (\S+)\])? (.*)"
);
const SYSLOG: &str = concat!(
    r"(?s)^(\w{3,9}\s+\d+\s+\d\d?:\d\d:\d\d?(?:[:.,]\d+)?|\d{4}-\d\d-\d\dT\S+) (?:<\d+.\d+> )?",
    r"(\S+) ([^\s:\[]+)(?:\[(\d+)\])?: ?(.*)"
);

/// Unless the flow names another one, this field keeps a line that matches only in part.
pub(crate) const LINE_FIELD: &str = "_line";

/// One processing option.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    SingleLine,
    Csv {
        names: Vec<String>,
        delimiter: Delimiter,
        trims: bool,
        /// Whether any row may have more fields than there are names.
        drops_extra: bool,
    },
    /// The first pattern that matches is used. Each name has the number of its group.
    Log {
        names: Vec<(String, usize)>,
        patterns: Vec<Regex>,
        /// The field that keeps a line which does not match whole. Without it, a line that
        /// matches in part is kept in [`LINE_FIELD`], and any other is refused.
        unmatched: Option<String>,
    },
    /// The metadata is JSON text.
    Metadata {
        metadata: String,
        has_time: bool,
    },
}

/// How a record was changed to fit its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    Padded,
    Cut,
    Trimmed,
    PartlyMatched,
}

/// Why a record is not converted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("it is blank")]
    Blank,
    #[error("it does not match the log format (see unmatchedFieldName and skipUnmatchedLines)")]
    Format,
    #[error("a quote in it is not closed")]
    OpenQuote,
    #[error(
        "it has {0} fields, which is more than customFieldNames and the file's header have; quote \
         a field that contains the delimiter, or set dropExtraFields to drop the last fields"
    )]
    LongRow(usize),
    #[error("its fields seem to be separated by {0:?} (see delimiter)")]
    OtherDelimiter(&'static str),
}

/// The converted record, and how it was changed to fit.
pub(crate) type Converted = Result<(String, Option<Fit>), Mismatch>;

/// Applies the steps in turn. `header` gives the rows of the file's header.
pub(crate) fn apply(
    steps: &[Step],
    text: &str,
    header: &dyn Fn() -> Vec<String>,
    now: u64,
) -> Converted {
    let Some((step, earlier)) = steps.split_last() else { return Ok((text.to_owned(), None)) };
    let (text, earlier_fit) = apply(earlier, text, header, now)?;
    let (text, fit) = step.apply(&text, header, now)?;
    Ok((text, earlier_fit.or(fit)))
}

impl Step {
    /// `LOGTOJSON`. A `pattern` replaces that of the format, and `names` replace its names.
    pub(crate) fn log(
        format: Option<&str>,
        pattern: Option<&str>,
        names: Option<Vec<String>>,
        unmatched: Option<String>,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Step> {
        let access = |rest| CLIENTS.map(|client| format!("{client}{ACCESS}{rest}")).into();
        let (known, known_names): (Vec<String>, String) = match format {
            Some("COMMONAPACHELOG") => (access(""), ACCESS_NAMES.into()),
            Some("COMBINEDAPACHELOG") => {
                (access(COMBINED), format!("{ACCESS_NAMES} referrer agent"))
            }
            Some("APACHEERRORLOG") => (
                vec![ERROR.into()],
                "timestamp module severity processid threadid client message".into(),
            ),
            Some("SYSLOG" | "RFC3339SYSLOG") => {
                (vec![SYSLOG.into()], "timestamp hostname program processid message".into())
            }
            None if pattern.is_some() => Default::default(),
            _ => bail!(
                "logFormat must be COMMONAPACHELOG, COMBINEDAPACHELOG, APACHEERRORLOG or SYSLOG"
            ),
        };

        let patterns = match pattern {
            Some(pattern) => {
                let part = dialect::compile(pattern, false, warnings)?;
                vec![Regex::new(&format!(r"\A(?:{part})\z"))?, part]
            }
            None => known.iter().map(|it| Regex::new(it)).collect::<Result<_, _>>()?,
        };

        let has_known_names = names.is_none();
        let names = names.unwrap_or(known_names.split_whitespace().map(Into::into).collect());
        let groups = patterns[0].captures_len() - 1;
        ensure!(groups == names.len(), "customFieldNames must have {groups} names, one per group");
        let mut names = Vec::from_iter(names.into_iter().zip(1..));
        if has_known_names && let Some(at) = names.iter().position(|it| it.0 == "referrer") {
            // This is the spelling of Amazon's agent.
            names.insert(at + 1, ("referer".into(), at + 1));
        }
        let line_field = unmatched.as_deref().unwrap_or(LINE_FIELD);
        ensure!(
            names.iter().all(|(name, _)| name != line_field),
            "unmatchedFieldName, which is {line_field}, must differ from the names of the other fields"
        );

        Ok(Step::Log { names, patterns, unmatched })
    }

    fn apply(&self, text: &str, header: &dyn Fn() -> Vec<String>, now: u64) -> Converted {
        match self {
            Step::SingleLine => Ok((text.lines().map(str::trim).collect(), None)),
            Step::Csv { names, delimiter, trims, drops_extra } => {
                let row = Row::parse(text, delimiter, *trims).ok_or(Mismatch::OpenQuote)?;
                let allows = |width: usize| {
                    let mut rows =
                        header().into_iter().flat_map(|it| Row::parse(&it, delimiter, false));
                    rows.any(|row| row.width() >= width)
                };
                let fit = fit_row(text, &row, names.len(), |width| *drops_extra || allows(width))?;
                let padded = (0..).map(|at: usize| row.values.get(at).map(String::as_str));
                Ok((object(names.iter().map(String::as_str).zip(padded)), fit))
            }

            Step::Log { names, patterns, unmatched } => {
                let groups = patterns.iter().find_map(|pattern| pattern.captures(text));
                if groups.is_none() && unmatched.is_none() {
                    let is_blank = text.trim().is_empty();
                    return Err(if is_blank { Mismatch::Blank } else { Mismatch::Format });
                }
                let value =
                    |group| Some(groups.as_ref()?.get(group)?.as_str()).filter(|it| *it != "-");
                let is_whole = groups.as_ref().is_some_and(|it| it[0].trim() == text.trim());
                let kept =
                    (!is_whole).then(|| (unmatched.as_deref().unwrap_or(LINE_FIELD), Some(text)));
                let fit = (!is_whole && unmatched.is_none()).then_some(Fit::PartlyMatched);

                let members = names.iter().map(|(name, group)| (name.as_str(), value(*group)));
                Ok((object(members.chain(kept)), fit))
            }

            Step::Metadata { metadata, has_time } => {
                let time = has_time.then(|| format!(r#""ts":"{}","#, when::show(Timestamp(now))));
                let time = time.unwrap_or_default();
                let data = json!(text);
                Ok((format!(r#"{{{time}"metadata":{metadata},"data":{data}}}"#), None))
            }
        }
    }
}

/// How a row fits this many columns. `allows` says whether a row may have so many fields.
fn fit_row(
    text: &str,
    row: &Row,
    columns: usize,
    allows: impl Fn(usize) -> bool,
) -> Result<Option<Fit>, Mismatch> {
    let fields = row.values.len();
    if fields < columns {
        if fields == 1 && text.trim().is_empty() {
            return Err(Mismatch::Blank);
        }
        return match csv::fitting_delimiter(text, columns) {
            Some(other) => Err(Mismatch::OtherDelimiter(other)),
            None => Ok(Some(Fit::Padded)),
        };
    }

    match row.width() {
        0 if fields > columns && text.trim().is_empty() => Err(Mismatch::Blank),
        width if width <= columns => Ok(row.is_trimmed.then_some(Fit::Trimmed)),
        width if allows(width) => Ok(Some(Fit::Cut)),
        width => Err(Mismatch::LongRow(width)),
    }
}

fn object<'a>(members: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> String {
    let member = |(name, value)| format!("{}:{}", json!(name), json!(value));
    format!("{{{}}}", members.map(member).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn log_formats_have_their_documented_fields() {
        for (format, line, expected) in [
            (
                "COMMONAPACHELOG",
                r#"::1 - al [07/Mar/2004:16:10:02 -0800] "GET /\"a HTTP/1.1" 200 -"#,
                r#"{"host":"::1","ident":null,"authuser":"al","datetime":"07/Mar/2004:16:10:02 -0800","request":"GET /\\\"a HTTP/1.1","response":"200","bytes":null}"#,
            ),
            (
                "COMBINEDAPACHELOG",
                r#"h - - [t] "" 400 0 "-" "curl/8""#,
                r#"{"host":"h","ident":null,"authuser":null,"datetime":"t","request":"","response":"400","bytes":"0","referrer":null,"referer":null,"agent":"curl/8"}"#,
            ),
            (
                "APACHEERRORLOG",
                "[Fri Sep 09 2011] [core:error] [pid 3:tid 4] [client ::1:80] No file",
                r#"{"timestamp":"Fri Sep 09 2011","module":"core","severity":"error","processid":"3","threadid":"4","client":"::1:80","message":"No file"}"#,
            ),
            (
                "SYSLOG",
                "Mar  2 12:00:01 web kernel: a: b",
                r#"{"timestamp":"Mar  2 12:00:01","hostname":"web","program":"kernel","processid":null,"message":"a: b"}"#,
            ),
        ] {
            let step = Step::log(Some(format), None, None, None, &mut vec![]).unwrap();
            assert_eq!(step.apply(line, &Vec::new, 0).unwrap().0, expected);
            assert!(step.apply("something else", &Vec::new, 0).is_err());
        }
        assert!(Step::log(Some("SYSLOG"), Some("(a)"), None, None, &mut vec![]).is_err());
    }

    #[test]
    fn rows_and_lines_are_trimmed() {
        let delimiter = Delimiter::Text(",".into());
        let csv = Step::Csv {
            names: vec!["b".into(), "a".into()],
            delimiter,
            trims: true,
            drops_extra: false,
        };
        assert_eq!(csv.apply(r#"v1, "v,2" "#, &Vec::new, 0).unwrap().0, r#"{"b":"v1","a":"v,2"}"#);
        assert!(csv.apply("a,\"b", &Vec::new, 0).is_err());
        assert_eq!(Step::SingleLine.apply(" {\n  a b\n} ", &Vec::new, 0).unwrap().0, "{a b}");
    }

    proptest! {
        #![proptest_config(crate::seeded(128))]
        #[test]
        fn any_message_gives_valid_json(message in "[^-].{0,20}") {
            let step = Step::log(Some("SYSLOG"), None, None, None, &mut vec![]).unwrap();
            let text = step.apply(&format!("Mar 2 12:00:01 h p[1]: {message}"), &Vec::new, 0).unwrap().0;
            let object: serde_json::Value = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(&object["message"], &json!(message));
        }
    }
}
