//! Puts over the Kinesis API. Like an SDK, it retries a call under the same invocation id, at the
//! next of its ports.
//!
//! Like an application, it believes the last response of a call, whatever happened to the earlier
//! attempts.

use std::borrow::Cow;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tristream_http::Connection;

use super::retries::{self, Retries};
use super::{Failure, Outcome, Put, PutClient, is_retryable, says_nothing_stored};
use crate::port::{self, NotSent, Port};

/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// A client of the Kinesis API.
pub struct Raw {
    ports: Vec<Port>,
    turn: usize,
    attempts: u32,
    repeats_parts: bool,
    /// Whether the last call took more than one attempt.
    was_retried: bool,
    style: Style,
}

enum Style {
    Plain,
    Balanced,
    Sdk { kept: Option<Connection>, retries: Retries },
}

impl Raw {
    /// One that begins at the node `first` of `ports`, and sends a call up to `attempts` times.
    pub fn new(ports: impl IntoIterator<Item: Into<Port>>, first: usize, attempts: u32) -> Raw {
        let ports = ports.into_iter().map(Into::into).collect();
        Raw {
            ports,
            turn: first,
            attempts,
            repeats_parts: false,
            was_retried: false,
            style: Style::Plain,
        }
    }

    /// One that keeps its connection to one address, and backs off between its attempts.
    pub(crate) fn like_an_sdk(port: Port) -> Raw {
        let style = Style::Sdk { kept: None, retries: Retries::default() };
        Raw { style, ..Raw::new([port], 0, retries::ATTEMPTS) }
    }

    /// Also leaves a node that fails its health check during a call, for one that passes it.
    pub(crate) fn balanced(self) -> Raw {
        Raw { style: Style::Balanced, ..self }
    }

    /// Also repeats a call of which only some records failed. The shards recognize those that they
    /// have stored.
    pub fn repeating_parts(self) -> Raw {
        Raw { repeats_parts: true, ..self }
    }

    async fn call(&mut self, stream: &str, records: &[Put]) -> anyhow::Result<Vec<Outcome>> {
        let (operation, body) = request(stream, records);
        let invocation = invocation();
        let mut last = Failure { nothing_stored: true, ..Failure::unknown("no attempt") };

        for attempt in 1..=self.attempts {
            self.was_retried = attempt > 1;
            let counted = format!("attempt={attempt}; max={}", self.attempts);
            let head = port::operation(operation)
                .header("amz-sdk-invocation-id", &invocation)
                .header("amz-sdk-request", counted);
            let port = &self.ports[self.turn % self.ports.len()];
            let mut next = self.turn + 1;

            let sent = match &mut self.style {
                Style::Plain => port.kinesis(head, &body).await,
                Style::Balanced => tokio::select! {
                    biased;
                    sent = Box::pin(port.kinesis(head, &body)) => sent,
                    healthy = Box::pin(port.replacement(&self.ports)) => {
                        next = healthy;
                        Err(anyhow::anyhow!("{} fails its health check", port.address))
                    }
                },
                Style::Sdk { kept, .. } => port.kinesis_over(kept, head, &body).await,
            };

            last = match &sent {
                Ok(answer) if answer.status == 200 => {
                    if let Style::Sdk { retries, .. } = &mut self.style {
                        retries.note_success(attempt);
                    }
                    let outcomes = outcomes(&answer.bytes, records)?;
                    match outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
                        Some(failure) if self.repeats_parts => Failure::unknown(&failure.why),
                        _ => return Ok(outcomes),
                    }
                }
                Ok(answer) => refused(answer.status, &answer.body().to_string()),
                // An attempt that was not sent leaves the call as certain or uncertain as it was.
                Err(error) if error.is::<NotSent>() => Failure { why: error.to_string(), ..last },
                Err(error) => Failure::unknown(format!("{error:#}")),
            };

            if !last.retryable {
                break;
            }

            self.turn = next;
            let pause = match &mut self.style {
                Style::Sdk { retries, .. } => retries.pause(attempt, sent.as_ref().ok()),
                _ => Some(PAUSE),
            };
            let Some(pause) = pause else { break };
            tokio::time::sleep(pause).await;
        }

        Ok(super::all(records.len(), &last))
    }
}

impl PutClient for Raw {
    fn put<'a>(
        &'a mut self,
        stream: &'a str,
        records: &'a [Put],
    ) -> BoxFuture<'a, anyhow::Result<Vec<Outcome>>> {
        Box::pin(self.call(stream, records))
    }

    /// A retry may store the records that the fault `partial-put` has refused in the first attempt.
    fn was_ordered(&self) -> bool {
        !self.was_retried
    }
}

/// A random UUID (version 4), as SDKs make them.
pub fn invocation() -> String {
    let hex = format!("{:032x}", rand::random::<u128>());
    let [a, b, c, d] = [&hex[..8], &hex[8..12], &hex[13..16], &hex[17..20]];
    format!("{a}-{b}-4{c}-8{d}-{}", &hex[20..])
}

/// The body of PutRecord, or of PutRecords.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Request<'a> {
    stream_name: &'a str,
    #[serde(flatten)]
    one: Option<Entry<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    records: Vec<Entry<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry<'a> {
    partition_key: &'a str,
    data: String,
}

/// The response of PutRecord, that of PutRecords, or one entry of it.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Reply<'a> {
    #[serde(borrow)]
    records: Option<Vec<Reply<'a>>>,
    #[serde(borrow)]
    shard_id: Cow<'a, str>,
    #[serde(borrow)]
    sequence_number: Cow<'a, str>,
    error_code: String,
    error_message: String,
}

fn request<'a>(stream_name: &'a str, records: &'a [Put]) -> (&'static str, Request<'a>) {
    let entry = |put: &'a Put| Entry { partition_key: &put.key, data: STANDARD.encode(&put.data) };
    match records {
        [one] => ("PutRecord", Request { stream_name, one: Some(entry(one)), records: Vec::new() }),
        many => {
            let records = many.iter().map(entry).collect();
            ("PutRecords", Request { stream_name, one: None, records })
        }
    }
}

fn outcomes(body: &[u8], records: &[Put]) -> anyhow::Result<Vec<Outcome>> {
    let reply: Reply<'_> = serde_json::from_slice(body)?;
    let entries = reply.records.as_deref().unwrap_or(std::slice::from_ref(&reply));
    anyhow::ensure!(entries.len() == records.len(), "{} answers", entries.len());

    let outcome = |entry: &Reply<'_>| {
        if entry.sequence_number.is_empty() {
            return Ok(Err(of_entry(&entry.error_code, &entry.error_message)));
        }
        Ok(Ok(super::position(&entry.shard_id, &entry.sequence_number)?))
    };
    entries.iter().map(outcome).collect()
}

/// A failed record of a PutRecords that succeeded.
pub fn of_entry(code: &str, message: &str) -> Failure {
    Failure {
        nothing_stored: code == "ProvisionedThroughputExceededException",
        retryable: is_retryable(0, code),
        why: format!("{code}: {message}"),
    }
}

/// A call that has failed as a whole.
fn refused(status: u16, text: &str) -> Failure {
    let throttled = text.contains("ProvisionedThroughputExceededException");
    Failure {
        nothing_stored: says_nothing_stored(status, text),
        retryable: status >= 500 || throttled,
        why: format!("{status} {text}"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn invocations_look_like_uuids_and_differ() {
        let one = invocation();
        let other = invocation();
        assert_ne!(one, other);
        let lengths: Vec<usize> = one.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12]);
    }

    #[test]
    fn only_what_says_so_stored_nothing() {
        assert!(!refused(500, "InternalFailure").nothing_stored);
        assert!(refused(400, "ResourceNotFoundException").nothing_stored);
        assert!(!refused(400, "ResourceNotFoundException").retryable);
        assert!(refused(400, "ProvisionedThroughputExceededException").retryable);
        assert!(!of_entry("InternalFailure", "").nothing_stored);
        assert!(refused(503, "ServiceUnavailableException").nothing_stored);
        assert!(!refused(503, "No server is available.").nothing_stored);
    }

    #[tokio::test]
    #[allow(clippy::disallowed_methods, reason = "the task ends with the test")]
    async fn the_last_response_of_a_call_is_believed() {
        let throttled = r#"{"ErrorCode": "ProvisionedThroughputExceededException"}"#;
        for (status, body, nothing_stored) in [
            (200, throttled, true),
            (400, throttled, true),
            (400, "ResourceNotFoundException", true),
            (503, "ServiceUnavailableException", true),
            (500, "InternalFailure", false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = Raw::new([&listener.local_addr().unwrap().to_string()], 0, 2);
            let last =
                format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            tokio::spawn(async move {
                // The first response is lost.
                for response in ["", &last] {
                    let mut connection = BufReader::new(listener.accept().await.unwrap().0);
                    connection.read_until(b'}', &mut Vec::new()).await.unwrap();
                    connection.write_all(response.as_bytes()).await.unwrap();
                }
            });
            let outcomes = client.call("s", &[Put { key: "k".into(), data: "a".into() }]).await;
            let failure = outcomes.unwrap().remove(0).unwrap_err();
            assert_eq!(failure.nothing_stored, nothing_stored, "{failure:?}");
        }
    }
}
