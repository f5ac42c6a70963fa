//! The `dataProcessingOptions`: joins the lines of a record, and converts CSV and log lines to JSON.
//!
//! Invariant: a record is converted whole or not at all, and the members of an object are in the order of their names.

use anyhow::{anyhow, bail, ensure};
use regex_lite::Regex;
use serde_json::json;

const ACCESS: &str = r#"^(\S+) (\S+) (.+?) \[([^\]]+)\] "((?:[^"\\]|\\.)*)" (\d{3}|-) (\d+|-)"#;
const ACCESS_NAMES: &str = "host ident authuser datetime request response bytes";
const COMBINED: &str = r#" "((?:[^"\\]|\\.)*)" "((?:[^"\\]|\\.)*)""#;
const ERROR: &str = concat!(
    r"(?s)^\[([^\]]+)\] \[(?:([^:\]]*):)?([^\]]+)\](?: \[pid (\d+)(?::tid (\d+))?\])?",
    r"(?: \[client:? (\S+)\])? (.*)"
);
const SYSLOG: &str =
    r"(?s)^(\w{3} +\d+ \d\d:\d\d:\d\d|\d{4}-\d\d-\d\dT\S+) (\S+) ([^\s:\[]+)(?:\[(\d+)\])?: ?(.*)";

/// One processing option.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    SingleLine,
    Csv { names: Vec<String>, delimiter: String },
    Log { names: Vec<String>, pattern: Regex },
}

impl Step {
    /// `LOGTOJSON`. A `pattern` replaces that of the format, and `names` replace its names.
    pub(crate) fn log(
        format: Option<&str>,
        pattern: Option<&str>,
        names: Option<Vec<String>>,
    ) -> anyhow::Result<Step> {
        let (known, known_names): (String, String) = match format {
            Some("COMMONAPACHELOG") => (ACCESS.into(), ACCESS_NAMES.into()),
            Some("COMBINEDAPACHELOG") => {
                (format!("{ACCESS}{COMBINED}"), format!("{ACCESS_NAMES} referrer agent"))
            }
            Some("APACHEERRORLOG") => {
                (ERROR.into(), "timestamp module severity processid threadid client message".into())
            }
            Some("SYSLOG") => {
                (SYSLOG.into(), "timestamp hostname program processid message".into())
            }
            None if pattern.is_some() => Default::default(),
            _ => bail!(
                "logFormat must be COMMONAPACHELOG, COMBINEDAPACHELOG, APACHEERRORLOG or SYSLOG"
            ),
        };
        let pattern = regex(pattern.unwrap_or(&known))?;
        let names = names.unwrap_or(known_names.split_whitespace().map(Into::into).collect());
        let groups = pattern.captures_len() - 1;
        ensure!(groups == names.len(), "customFieldNames must have {groups} names, one per group");
        Ok(Step::Log { names, pattern })
    }

    /// The converted record, or why it cannot be converted.
    pub(crate) fn apply(&self, text: &str) -> Result<String, String> {
        match self {
            Step::SingleLine => Ok(text.lines().map(str::trim).collect()),
            Step::Csv { names, delimiter } => {
                let values = fields(text, delimiter).ok_or("its quotes are unbalanced")?;
                let (found, expected) = (values.len(), names.len());
                if found != expected {
                    return Err(format!("it has {found} fields at {delimiter:?}, not {expected}"));
                }
                Ok(object(names, values.iter().map(|value| Some(value.as_str()))))
            }
            Step::Log { names, pattern } => {
                let groups = pattern.captures(text).ok_or("it does not match the log format")?;
                let values = groups.iter().skip(1).map(|group| group.map(|it| it.as_str()));
                Ok(object(names, values.map(|value| value.filter(|value| *value != "-"))))
            }
        }
    }
}

/// Compiles a pattern of the configuration.
pub(crate) fn regex(pattern: &str) -> anyhow::Result<Regex> {
    Regex::new(pattern).map_err(|error| anyhow!("invalid regular expression {pattern:?}: {error}"))
}

fn object<'a>(names: &[String], values: impl Iterator<Item = Option<&'a str>>) -> String {
    let member = |(name, value)| format!("{}:{}", json!(name), json!(value));
    format!("{{{}}}", names.iter().zip(values).map(member).collect::<Vec<_>>().join(","))
}

/// The fields of a row, without their quotes and the spaces around them. The delimiter may be any string.
fn fields(mut rest: &str, delimiter: &str) -> Option<Vec<String>> {
    let mut fields = vec![];
    loop {
        let mut quoted: Option<String> = None;
        if !rest.starts_with(delimiter) && rest.trim_start_matches(' ').starts_with('"') {
            rest = rest.trim_start_matches(' ');
        }
        // A doubled quote ends one quoted part and begins the next.
        while let Some(inside) = rest.strip_prefix('"') {
            let (part, after) = inside.split_once('"')?;
            quoted.iter_mut().for_each(|earlier| earlier.push('"'));
            quoted.get_or_insert_default().push_str(part);
            rest = after;
        }
        let (plain, after) = rest.split_once(delimiter).unzip();
        fields.push(quoted.unwrap_or_default() + plain.unwrap_or(rest).trim());
        let Some(after) = after else { return Some(fields) };
        rest = after;
    }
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
                r#"{"host":"h","ident":null,"authuser":null,"datetime":"t","request":"","response":"400","bytes":"0","referrer":null,"agent":"curl/8"}"#,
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
            let step = Step::log(Some(format), None, None).unwrap();
            assert_eq!(step.apply(line).as_deref(), Ok(expected));
            assert!(step.apply("something else").is_err());
        }
        assert!(Step::log(Some("SYSLOG"), Some("(a)"), None).is_err());
    }

    #[test]
    fn rows_and_lines_are_trimmed() {
        let csv = Step::Csv { names: vec!["b".into(), "a".into()], delimiter: ",".into() };
        assert_eq!(csv.apply(r#"v1, "v,2" "#).as_deref(), Ok(r#"{"b":"v1","a":"v,2"}"#));
        assert!(["a", "a,b,c", "a,\"b"].iter().all(|row| csv.apply(row).is_err()));
        assert_eq!(Step::SingleLine.apply(" {\n  a b\n} ").as_deref(), Ok("{a b}"));
    }

    proptest! {
        #![proptest_config(crate::seeded(128))]
        #[test]
        fn quoted_fields_survive(
            values in prop::collection::vec("[aé\", |\t\n]{0,5}", 1..5),
            delimiter in ",|\t| |\\|\\|",
        ) {
            let row: Vec<_> = values.iter().map(|it| format!("\"{}\"", it.replace('"', "\"\""))).collect();
            prop_assert_eq!(fields(&row.join(&delimiter), &delimiter), Some(values));
        }

        #[test]
        fn any_message_gives_valid_json(message in "[^-].{0,20}") {
            let step = Step::log(Some("SYSLOG"), None, None).unwrap();
            let text = step.apply(&format!("Mar 2 12:00:01 h p[1]: {message}")).unwrap();
            let object: serde_json::Value = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(&object["message"], &json!(message));
        }
    }
}
