//! The process that evaluates a jq query. The kernel ends it when it exceeds a limit.
//!
//! Invariant: a result depends only on the query and the record, so a repeated batch gets the same
//! partitions.

use std::io::{self, BufRead, Read, Write};

use jaq_core::data::JustLut;
use jaq_core::{Ctx, Vars};
use jaq_json::Val;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use tristream_jobs::json::Json;

use super::dialect::{Filter, compile, spelled};
use super::{Task, Values};
use crate::firehose::partition_value;

const MEMORY_BYTES_MAX: u64 = 512 << 20;

/// Evaluates the records on standard input.
pub(crate) fn serve() -> anyhow::Result<()> {
    limit(Resource::Core, 0)?;
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    if cfg!(target_os = "linux") {
        limit(Resource::Data, MEMORY_BYTES_MAX)?;
        limit(Resource::Stack, 8 << 20)?;
    }
    let mut input = io::stdin().lock();
    let mut line = String::new();
    input.read_line(&mut line)?;
    let Task { query, keys } = serde_json::from_str(&line)?;
    grant_time()?;
    let filter = match compile(&query) {
        Ok(filter) => filter,
        Err(why) => return respond(Err(why)),
    };
    respond(Ok(Vec::new()))?;
    loop {
        line.clear();
        if input.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let (arrival_ms, length): (u64, usize) = serde_json::from_str(&line)?;
        let mut data = vec![0; length];
        input.read_exact(&mut data)?;
        grant_time()?;
        respond(evaluate(&filter, &keys, arrival_ms, &data))?;
    }
}

fn respond(values: Values) -> anyhow::Result<()> {
    let line = serde_json::to_string(&values.map_err(|why| format!("{why:.300}")))? + "\n";
    Ok(io::stdout().write_all(line.as_bytes())?)
}

/// Allows one to two more seconds of CPU time, because the limit counts whole seconds.
fn grant_time() -> io::Result<()> {
    limit(Resource::Cpu, clock_gettime(ClockId::ProcessCPUTime).tv_sec.unsigned_abs() + 2)
}

fn limit(resource: Resource, value: u64) -> io::Result<()> {
    let maximum = getrlimit(resource).maximum;
    Ok(setrlimit(resource, Rlimit { current: Some(value.min(maximum.unwrap_or(value))), maximum })?)
}

fn evaluate(filter: &Filter, keys: &[String], arrival_ms: u64, data: &[u8]) -> Values {
    let mut found = None;
    for input in
        jaq_json::read::parse_many(data.strip_prefix("\u{feff}".as_bytes()).unwrap_or(data))
    {
        let input = input.map_err(|error| format!("the record is not JSON: {error}"))?;
        let context =
            Ctx::<JustLut<Val>>::new(&filter.lut, Vars::new([Val::from(arrival_ms as f64 / 1e3)]));
        for output in filter.id.run((context, input)) {
            let output = output.map_err(|exception| match exception.get_err() {
                Ok(error) => format!("the query has failed: {error}"),
                Err(_) => "the query has halted".to_owned(),
            })?;
            let text = output.to_string();
            let members =
                Json::parse(&text).map_err(|_| format!("the result {text} is not JSON"))?.members();
            let value = |key: &String| {
                let member = members.iter().find(|it| it.0 == *key).map(|it| it.1);
                let number = member.and_then(|it| spelled(it.raw()));
                number.map_or_else(|| partition_value(key, member), Ok)
            };
            let values = keys.iter().map(value).collect::<Values>()?;
            if *found.get_or_insert_with(|| values.clone()) != values {
                return Err(
                    "the record belongs to several partitions: split it with RecordDeAggregation"
                        .to_owned(),
                );
            }
        }
    }
    found.ok_or_else(|| "the query has no result".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_queries_give_the_values_of_jq() {
        let record =
            br#"{"id": 12345678901234567890, "ms": 1772600767089, "at": "2026-03-04T05:06:07Z",
            "day": "2026-03-04", "a-b": {"c": "X y"}, "ok": true}"#;
        for (query, expected) in [
            (".id", "12345678901234567890"),
            (".id | tostring", "12345678901234567890"),
            (r#""c-\(.id)""#, "c-12345678901234567890"),
            (r#"[.id, "a"] | join("-")"#, "12345678901234567890-a"),
            (r#""1234567890123456789" | tonumber"#, "1234567890123456789"),
            ("(.id + 0)", "12345678901234567000"),
            ("(0.1 + 0.2)", "0.30000000000000004"),
            (".ok", "true"),
            ("(20 / 10)", "2"),
            (r#".ms | (. / 1000) | strftime("%Y/%m/%d")"#, "2026/03/04"),
            (r#".ms | tostring | .[0:10] | tonumber | gmtime | strftime("%H")"#, "05"),
            (r#".at | fromdateiso8601 | strftime("%j")"#, "063"),
            (r#".at | strptime("%Y-%m-%dT%H:%M:%SZ") | mktime | todate"#, "2026-03-04T05:06:07Z"),
            (r#".day | strptime("%Y-%m-%d") | strftime("%d")"#, "04"),
            (r#".at | split("T")[0]"#, "2026-03-04"),
            (r#"."a-b".c | ascii_downcase | gsub("\\s"; "_")"#, "x_y"),
            (r#"(.no.such[0] // "other")"#, "other"),
            ("now", "7"),
            ("[env, $ENV] | tojson", "[{},{}]"),
        ] {
            let filter = compile(&format!("{{k: {query}, other: 1}}")).unwrap();
            assert_eq!(
                evaluate(&filter, &["k".into()], 7000, record),
                Ok(vec![expected.into()]),
                "{query}"
            );
        }
    }
}
