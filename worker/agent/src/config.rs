//! The settings of the agent, from the command line or from `agent.json`.
//!
//! Invariant: a [`Flow`] is valid, and no key is ignored without a notice. No default names a host
//! other than this one.

mod object;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use http::Uri;
use serde_json::{Value, json};
use tristream_cli::aws_keys::Role;
use tristream_proto::domain::{PartitionKey, StreamName};
use tristream_proto::sigv4::Credentials;

use self::object::Object;
use crate::batch::{self, BYTES_MAX, Keys, RECORDS_MAX};
use crate::convert::Step;
use crate::csv::{Delimiter, Table};
use crate::split::Splitter;
use crate::{dialect, syntax};

/// The buffer age of the command line's flow.
const SHORT_AGE_MILLIS: u64 = 200;
/// More than any destination accepts. A longer line is rejected in parts of this size.
pub(crate) const LINE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
pub(crate) struct Config {
    pub(crate) flows: Vec<Flow>,
    pub(crate) kinesis: Option<Uri>,
    pub(crate) firehose: Option<Uri>,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) role: Option<Role>,
    /// By default, STS is at the URL to which the records go.
    pub(crate) sts: Option<Uri>,
    /// Keys that mean something only on AWS.
    pub(crate) ignored: Vec<String>,
    pub(crate) warnings: Vec<String>,
    /// The state directory that `checkpointFile` implies. The file itself belongs to Amazon's
    /// agent.
    pub(crate) state: Option<PathBuf>,
}

/// A set of files, and where their records go.
#[derive(Clone, Debug)]
pub(crate) struct Flow {
    /// An absolute pattern, and the glob patterns that it stands for.
    pub(crate) pattern: String,
    pub(crate) globs: Vec<String>,
    /// The globs of `formerFilePattern`, which names the checkpoint and the key in place of the
    /// pattern.
    pub(crate) former: Option<Vec<String>>,
    /// How long an unfinished line waits, in milliseconds, if the user has set it.
    pub(crate) line_wait: Option<u64>,
    warnings: Vec<String>,
    pub(crate) destination: Destination,
    pub(crate) position: Position,
    pub(crate) age_max: Duration,
    pub(crate) poll: Duration,
    pub(crate) splitter: Splitter,
    pub(crate) steps: Vec<Step>,
    pub(crate) batch: batch::Rules,
    /// Whether a line that a conversion does not match is skipped instead of rejected.
    pub(crate) skips_unmatched: bool,
    /// Whether a line that is too long is truncated instead of rejected.
    pub(crate) truncates: bool,
    /// Whether a log that vanishes is no fault.
    pub(crate) logs_are_deleted: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Destination {
    Stream(StreamName),
    Delivery(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
pub(crate) enum Position {
    #[serde(rename = "START_OF_FILE")]
    Start,
    #[serde(rename = "END_OF_FILE")]
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum KeyOption {
    /// Spread the records over all shards.
    Random,
    /// Use a hash of the record.
    Deterministic,
    /// Use one key, the pattern or --key, so that all lines stay in order.
    File,
}

impl Config {
    /// Parses `agent.json`. Relative patterns begin in the directory `here`.
    pub(crate) fn parse(text: &str, here: &Path) -> anyhow::Result<Config> {
        let mut top = Object::new(serde_json::from_str(&syntax::without_comments(text)?)?)?;
        let role = match top.text("assumeRoleARN")? {
            Some(arn) => Some(Role {
                arn,
                external_id: top.text("assumeRoleExternalId")?,
                session_name: Some("tristream-agent".to_owned()),
                seconds: None,
            }),
            None => None,
        };
        let sts = if role.is_some() { top.url("sts.endpoint")? } else { None };

        let is_ignored = |key: &&String| {
            ["cloudwatch.", "assumeRole", "sts.endpoint"].iter().any(|it| key.starts_with(it))
        };
        let ignored: Vec<String> = top.members.keys().filter(is_ignored).cloned().collect();
        top.members.retain(|key, _| !ignored.contains(key));

        let credentials = match (top.text("awsAccessKeyId")?, top.text("awsSecretAccessKey")?) {
            (Some(access_key_id), Some(secret_access_key)) => {
                Some(Credentials { access_key_id, secret_access_key })
            }
            (None, None) => None,
            _ => bail!("only one of awsAccessKeyId and awsSecretAccessKey is set"),
        };

        let kinesis = top.url("kinesis.endpoint")?;
        let firehose = top.url("firehose.endpoint")?;
        let listed: Vec<Value> = top.take("flows")?.unwrap_or_default();
        let state = top.text("checkpointFile")?.map(|it| here.join(format!("{it}.tristream")));
        let mut warnings = top.unknown()?;
        ensure!(!listed.is_empty(), "`flows` must list at least one flow");

        let mut flows = vec![];
        let mut names = BTreeSet::new();
        for (number, flow) in (1..).zip(listed) {
            let flow = Flow::parse(flow, here).with_context(|| format!("flow {number}"))?;
            ensure!(names.insert(flow.name()), "flow {number} repeats a pattern and destination");
            warnings.extend(flow.warnings.iter().map(|it| format!("flow {number}: {it}")));
            flows.push(flow);
        }

        Ok(Config { flows, kinesis, firehose, credentials, role, sts, ignored, warnings, state })
    }
}

impl Flow {
    /// The flow of `tristream agent STREAM GLOB`. Like those of `put`, its records have no line
    /// ending.
    pub(crate) fn short(
        stream: &StreamName,
        (glob, former): (&str, Option<&str>),
        position: Position,
        (option, key): (KeyOption, Option<String>),
        here: &Path,
    ) -> anyhow::Result<Flow> {
        let mut flow = json!({
            "filePattern": glob,
            "kinesisStream": stream.to_string(),
            "maxBufferAgeMillis": SHORT_AGE_MILLIS,
        });
        if let Some(former) = former {
            flow["formerFilePattern"] = former.into();
        }
        let mut flow = Flow { position, ..Flow::parse(flow, here)? };
        flow.batch.keys = keys(option, key, flow.first_pattern())?;
        flow.batch.ending = "";
        flow.batch.truncated_ending = String::new();
        Ok(flow)
    }

    /// Identifies the flow's checkpoint.
    pub(crate) fn name(&self) -> String {
        format!("{} to {}", self.first_pattern(), self.destination)
    }

    fn first_pattern(&self) -> &str {
        &self.former.as_ref().unwrap_or(&self.globs)[0]
    }

    pub(crate) fn parse(flow: Value, here: &Path) -> anyhow::Result<Flow> {
        let mut flow = Object::new(flow)?;
        let former = flow.text("formerFilePattern")?.map(|it| globs(&it, here)).transpose()?;
        let globs = globs(&flow.text("filePattern")?.context("filePattern is required")?, here)?;
        let pattern = globs[0].clone();
        let mut warnings = vec![];
        let destination = match (flow.text("kinesisStream")?, flow.text("deliveryStream")?) {
            (Some(name), None) => Destination::Stream(name.parse()?),
            (None, Some(name)) => Destination::Delivery(name),
            _ => bail!("exactly one of kinesisStream and deliveryStream is required"),
        };

        let option = flow.take("partitionKeyOption")?.unwrap_or(KeyOption::Random);
        let truncated_ending = flow.take("truncatedRecordTerminator")?.unwrap_or("\n".to_owned());
        ensure!(truncated_ending.len() <= 1024, "truncatedRecordTerminator is too long");
        let batch = batch::Rules {
            keys: keys(option, flow.take("partitionKey")?, &former.as_ref().unwrap_or(&globs)[0])?,
            records_max: flow.number("maxBufferSizeRecords", RECORDS_MAX, 1..=RECORDS_MAX)?,
            bytes_max: flow.number("maxBufferSizeBytes", BYTES_MAX, 1..=BYTES_MAX)?,
            aggregate_bytes: flow.number("aggregatedRecordSizeBytes", 0, 0..=1 << 20)?,
            ending: "\n",
            truncated_ending,
        };

        let steps: Vec<Value> = flow.take("dataProcessingOptions")?.unwrap_or_default();
        let steps: anyhow::Result<Vec<Step>> =
            steps.into_iter().map(|it| step(it, &mut warnings)).collect();
        let steps = steps.context("dataProcessingOptions")?;
        let skips_unmatched = flow.flag("skipUnmatchedLines", false)?;
        let truncates = flow.flag("truncateLongLines", false)?;
        let logs_are_deleted = flow.flag("logsAreDeleted", false)?;

        let start = flow.text("multiLineStartPattern")?;
        let start = start.map(|it| dialect::compile(&it, true, &mut warnings));
        let csv = match steps.first() {
            Some(Step::Csv { names, delimiter, .. }) => {
                Some(Table { delimiter: delimiter.clone(), columns: names.len() })
            }
            _ => None,
        };
        let splitter = Splitter {
            start: start.transpose().context("multiLineStartPattern")?,
            csv,
            header_lines: flow.number("skipHeaderLines", 0, 0..=1_000_000)?,
            record_bytes_max: LINE_BYTES_MAX,
        };

        let position = flow.take("initialPosition")?.unwrap_or(Position::End);
        let mut millis = |key, default| {
            flow.number(key, default, 1..=900_000).map(|it| Duration::from_millis(it as u64))
        };
        let age_max = millis("maxBufferAgeMillis", 60_000)?;
        let poll = millis("minTimeBetweenFilePollsMillis", 100)?;
        let line_wait = flow.number("unfinishedLineWaitMillis", usize::MAX, 0..=usize::MAX)?;
        let line_wait = (line_wait < usize::MAX).then_some(line_wait as u64);

        warnings.extend(flow.unknown()?);
        Ok(Flow {
            pattern,
            globs,
            former,
            line_wait,
            warnings,
            destination,
            position,
            age_max,
            poll,
            splitter,
            steps,
            batch,
            skips_unmatched,
            truncates,
            logs_are_deleted,
        })
    }
}

impl std::fmt::Display for Destination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Destination::Stream(name) => write!(f, "stream {name}"),
            Destination::Delivery(name) => write!(f, "delivery {name}"),
        }
    }
}

/// The absolute form of a pattern, and then those of its alternatives.
fn globs(pattern: &str, here: &Path) -> anyhow::Result<Vec<String>> {
    let here = glob::Pattern::escape(&here.to_string_lossy());
    let mut globs = vec![];
    for mut pattern in syntax::alternatives(pattern)? {
        if !pattern.starts_with('/') {
            pattern =
                format!("{}/{}", here.trim_end_matches('/'), pattern.trim_start_matches("./"));
        }
        glob::glob(&pattern)
            .map_err(|error| anyhow!("invalid pattern {pattern}: {}", error.msg))?;
        globs.push(pattern);
    }
    Ok(globs)
}

fn keys(option: KeyOption, key: Option<String>, pattern: &str) -> anyhow::Result<Keys> {
    let key = match (key, option) {
        (Some(key), _) => key,
        (None, KeyOption::Random) => return Ok(Keys::Random),
        (None, KeyOption::Deterministic) => return Ok(Keys::OfData),
        (None, KeyOption::File) => pattern.chars().take(256).collect(),
    };
    ensure!(PartitionKey::new(&key).is_some(), "a partition key has 1 to 256 characters");
    Ok(Keys::Fixed(key))
}

fn field_names(
    option: &mut Object,
    warnings: &mut Vec<String>,
) -> anyhow::Result<Option<Vec<String>>> {
    let names: Option<Vec<String>> = option.take("customFieldNames")?;
    let mut seen = std::collections::BTreeSet::new();
    for name in names.iter().flatten().filter(|it| !seen.insert(String::clone(it))) {
        warnings.push(format!(
            "customFieldNames repeats {name:?}; most JSON readers keep only its last value"
        ));
    }
    Ok(names)
}

fn step(option: Value, warnings: &mut Vec<String>) -> anyhow::Result<Step> {
    let mut option = Object::new(option)?;
    let step = match option.text("optionName")?.unwrap_or_default().as_str() {
        "SINGLELINE" => Step::SingleLine,
        "CSVTOJSON" => Step::Csv {
            names: field_names(&mut option, warnings)?
                .context("CSVTOJSON needs customFieldNames")?,
            delimiter: Delimiter::new(option.text("delimiter")?.unwrap_or(",".into()), warnings),
            trims: option.flag("trimFields", true)?,
            drops_extra: option.flag("dropExtraFields", false)?,
        },
        "ADDMETADATA" => Step::Metadata {
            metadata: option.take::<Value>("metadata")?.unwrap_or_default().to_string(),
            has_time: option.flag("timestamp", false)?,
        },
        "LOGTOJSON" => Step::log(
            option.text("logFormat")?.as_deref(),
            option.text("matchPattern")?.as_deref(),
            field_names(&mut option, warnings)?,
            option.text("unmatchedFieldName")?,
            warnings,
        )?,
        other => bail!(
            "optionName must be SINGLELINE, CSVTOJSON, LOGTOJSON or ADDMETADATA, not {other:?}"
        ),
    };
    warnings.extend(option.unknown()?.iter().map(|it| format!("dataProcessingOptions: {it}")));
    Ok(step)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(top: &str, flow: &str) -> Result<Config, String> {
        let text =
            format!(r#"{{{top} "flows": [{{{flow} "filePattern": "a*", "kinesisStream": "s"}}]}}"#);
        Config::parse(&text, Path::new("/[x]")).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn the_defaults_are_those_of_the_kinesis_agent() {
        let top = r#""cloudwatch.emitMetrics": true, "kinesis.endpoint": "","#;
        let config = parse(top, r#""skipHeaderLines": "2","#).unwrap();
        assert_eq!((config.ignored, config.kinesis), (vec!["cloudwatch.emitMetrics".into()], None));
        let flow = &config.flows[0];
        assert_eq!((flow.pattern.as_str(), flow.position), ("/[[]x[]]/a*", Position::End));
        assert_eq!((flow.age_max.as_secs(), flow.batch.records_max), (60, 500));
        assert_eq!(flow.splitter.header_lines, 2);
    }

    #[test]
    fn an_error_names_its_key() {
        for (top, flow, expected) in [
            (r#""awsAccessKeyId": "a","#, "", "only one of"),
            (r#""firehose.endpoint": "ftp://a","#, "", "firehose.endpoint must"),
            ("", r#""maxBufferSizeRecords": 501,"#, "from 1 to 500"),
            ("", r#""deliveryStream": "d","#, "exactly one"),
            ("", r#""partitionKey": "","#, "1 to 256"),
            ("", r#""initialPosition": "START","#, "START_OF_FILE"),
            ("", r#""initialPostion": "END_OF_FILE","#, "change it to initialPosition"),
            ("", r#""initial_position": 1,"#, "change it to initialPosition"),
            ("", r#""skipheaderline": 1,"#, "change it to skipHeaderLines"),
            ("", r#""startAt": "START_OF_FILE","#, "a flow's initialPosition"),
            (r#""initialPosition": "START_OF_FILE","#, "", "a flow's initialPosition"),
            ("", r#""multiLineStartPattern": "(?!a)","#, "look-around"),
            ("", r#""dataProcessingOptions": [{"optionName": "CSVTOJSON"}],"#, "customFieldNames"),
        ] {
            let error = parse(top, flow).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded(128))]
        #[test]
        fn any_value_is_accepted_or_named(
            key in "maxBufferSizeBytes|skipHeaderLines|multiLineStartPattern|dataProcessingOptions",
            value in r#"-?[1-9][0-9]{0,22}|"[a-z(\[*0-9]{0,5}"|null|\[\{\}\]"#,
        ) {
            if let Err(error) = parse("", &format!(r#""{key}": {value},"#)) {
                prop_assert!(error.contains(&key), "{error}");
            }
        }
    }
}
