//! The counters of each flow, and the listener that serves them at `/metrics`.
//!
//! Invariant: the number of connections and the duration of each are bounded.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tristream_cli::screen::log::DroppedLines;

use crate::{config, notice};

const CONNECTIONS_MAX: usize = 16;
const CONNECTION_TIME: Duration = Duration::from_secs(10);
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Declares each metric once: its name is that of its field.
macro_rules! metrics {
    ($($name:ident: $kind:ident = $help:literal,)*) => {
        /// The metrics of one flow.
        #[derive(Clone, Default)]
        pub(crate) struct Metrics {
            $(#[doc = $help] pub(crate) $name: $kind,)*
        }

        impl Families {
            fn new(registry: &mut Registry) -> Families {
                let families = Families::default();
                $(registry.register(stringify!($name), $help, families.$name.clone());)*
                families
            }

            fn labeled(&self, labels: &Labels) -> Metrics {
                Metrics { $($name: self.$name.get_or_create(labels).clone(),)* }
            }
        }

        /// The metrics of all flows.
        #[derive(Default)]
        struct Families {
            $($name: Family<Labels, $kind>,)*
        }
    };
}

type Labels = [(&'static str, String); 2];

metrics! {
    sent_records: Counter = "Records that were acknowledged",
    sent_bytes: Counter = "Bytes of their data",
    send_errors: Counter = "Attempts to send a batch that failed",
    needs_resend: Gauge = "1 if the stream was restored from a backup, until a run with --resend",
    read_errors: Counter = "Times that a file or directory became unreadable",
    rejected_records: Counter = "Records that could not be sent, and went to the file of rejects",
    discarded_rejects: Counter = "Rejects that were deleted by the rotation of their file, or could not be written",
    skipped_records: Counter = "Blank lines of a conversion, and unmatched ones with skipUnmatchedLines",
    truncated_records: Counter = "Records that were too long, with truncateLongLines",
    padded_rows: Counter = "CSV rows with too few fields",
    cut_rows: Counter = "CSV rows of a file that has more columns than customFieldNames",
    trimmed_rows: Counter = "CSV rows in which spaces around an unquoted field were removed",
    partly_matched_records: Counter = "Records that match the log format only in part, and have the whole line in _line",
    open_quotes: Counter = "CSV rows that held back their file for 5 s, because a quote was not closed",
    doubtful_headers: Counter = "Truncated files whose first lines were sent because they are not the known header",
    repeated_files: Counter = "Copies and replacements that were sent whole, and may repeat lines",
    unended_lines: Counter = "Last lines that were sent without a line ending, and may be incomplete",
    replaced_files: Counter = "Files that were continued in a copy or after a rewrite",
    missing_files: Counter = "Files that disappeared before the agent could see their end",
    rotated_files: Counter = "Files that were first seen after their rotation out of the pattern",
    skipped_nul_bytes: Counter = "Bytes of holes and NUL bytes between lines",
    file_checks: Counter = "Times that a file was checked for changes",
    skipped_files: Counter = "Files that are not text, or are compressed with another method than gzip",
    truncated_files: Counter = "Files that were truncated without a recognized copy",
    lost_bytes: Counter = "Bytes that were seen, but disappeared before they were read",
    unread_bytes: Gauge = "Bytes that are still to be read",
    files: Gauge = "Files that are followed",
}

/// A registry, and the metrics of each flow in it.
pub(crate) fn register(flows: &[config::Flow]) -> (Registry, Vec<Metrics>) {
    let mut registry = Registry::with_prefix("tristream_agent");
    registry.register_collector(Box::new(DroppedLines));
    let families = Families::new(&mut registry);
    let metrics = flows.iter().map(|flow| {
        let destination = flow.destination.to_string();
        families.labeled(&[("pattern", flow.pattern.clone()), ("destination", destination)])
    });
    (registry, metrics.collect())
}

/// Counts an event in a file. The first ten get a notice, and then ever fewer.
pub(crate) fn report(counter: &Counter, path: &Path, what: &str) {
    let count = counter.inc() + 1;
    if count <= 10 || count.is_power_of_two() {
        notice(format!("{}: {what} ({count} so far)", path.display()));
    }
}

impl Metrics {
    /// The totals, for the end of a run.
    pub(crate) fn summary(&self) -> String {
        let mut text = format!("records sent: {}", self.sent_records.get());
        for (what, count) in [
            ("records rejected", self.rejected_records.get()),
            ("rejects discarded", self.discarded_rejects.get()),
            ("records skipped", self.skipped_records.get()),
            ("records truncated", self.truncated_records.get()),
            ("rows padded", self.padded_rows.get()),
            ("rows cut", self.cut_rows.get()),
            ("rows trimmed", self.trimmed_rows.get()),
            ("records partly matched", self.partly_matched_records.get()),
            ("headers in doubt", self.doubtful_headers.get()),
            ("files possibly repeated", self.repeated_files.get()),
            ("lines without an ending", self.unended_lines.get()),
            ("files missing", self.missing_files.get()),
            ("files skipped", self.skipped_files.get()),
            ("NUL bytes skipped", self.skipped_nul_bytes.get()),
            ("bytes lost", self.lost_bytes.get()),
        ] {
            if count > 0 {
                text += &format!(", {what}: {count}");
            }
        }
        text
    }
}

pub(crate) async fn serve(listener: TcpListener, registry: Registry) {
    let registry = Arc::new(registry);
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let registry = registry.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let mut response = Response::new(String::new());
            if request.uri().path() == "/metrics" && encode(response.body_mut(), &registry).is_ok()
            {
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(OPEN_METRICS));
            } else {
                *response.status_mut() = StatusCode::NOT_FOUND;
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let connection =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        connections.spawn(tokio::time::timeout(CONNECTION_TIME, connection));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alert_rules_ask_for_metrics_that_exist() {
        let text = r#"{"flows": [{"filePattern": "/a", "kinesisStream": "s"}]}"#;
        let config = config::Config::parse(text, Path::new("/")).unwrap();
        let mut page = String::new();
        encode(&mut page, &register(&config.flows).0).unwrap();

        let rules = include_str!("../../../docs/monitoring/agent-alerts.yml");
        let words = rules.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let names = Vec::from_iter(words.filter(|word| word.starts_with("tristream_")));
        assert!(names.contains(&"tristream_agent_discarded_rejects_total"));
        for name in names {
            assert!(page.contains(&format!("\n{name}{{pattern=")), "{name}");
        }
    }

    #[test]
    fn a_pattern_is_escaped_once_in_its_label() {
        let text = r#"{"flows": [{"filePattern": "/a\"b*", "kinesisStream": "s"}]}"#;
        let config = config::Config::parse(text, Path::new("/")).unwrap();
        let (registry, _metrics) = register(&config.flows);

        let mut page = String::new();
        encode(&mut page, &registry).unwrap();
        assert!(page.contains(r#"{pattern="/a\"b*","#), "{page}");
    }
}
