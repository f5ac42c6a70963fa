//! Writes documents to OpenSearch or Elasticsearch.
//!
//! Invariant: the index and the ID of a document derive from its record, and `create` refuses an ID that exists.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Request;
use serde::de::IgnoredAny;
use serde_json::Value;
use tristream_cli::http::{Limits, fetch};
use tristream_client::UserRecord;
use tristream_jobs::Job;
use tristream_jobs::delivery::Search;
use tristream_jobs::prefix::utc;

use super::Rejected;
use crate::progress::{Trouble, Turn};
use crate::settings::Url;

const BULK_BYTES_MAX: usize = 4 << 20;
/// What a document counts beside its data. This also bounds the response.
const DOCUMENT_OVERHEAD_BYTES: usize = 500;
const LIMITS: Limits = Limits::new(Duration::from_secs(180), 64 << 20);
/// Errors with the status 400 that concern the index, and not the document.
const OF_THE_INDEX: [&str; 3] =
    ["index_closed_exception", "validation_exception", "invalid_index_name_exception"];

/// Returns the records that are rejected.
pub(super) async fn write(
    search: &Search,
    server: &Url,
    job: &Job,
    records: &[UserRecord],
    turn: &mut Turn,
) -> Vec<Rejected> {
    // Several deliveries may write the same sequence numbers to one index.
    let (delivery, mut rejected) =
        (crate::digest(&format!("{} {}", job.arn, job.created)) as u64, Vec::new());
    for run in crate::runs(records, BULK_BYTES_MAX, |it| it.data.len() + DOCUMENT_OVERHEAD_BYTES) {
        let (mut body, mut sent) = (Vec::new(), Vec::new());
        for record in run {
            let document = record.data.trim_ascii();
            if !is_object(document) {
                let trouble = Trouble::new("OS.MalformedData", "the record is not one JSON object");
                rejected.push(Rejected::new(record, trouble));
                continue;
            }
            let (index, period) = (&search.index, utc(record.arrival).format(search.rotation));
            let id =
                format!("{delivery:016x}.{}.{}", record.sequence_number, record.subsequence_number);
            body.extend(
                format!("{{\"create\":{{\"_index\":\"{index}{period}\",\"_id\":\"{id}\"}}}}\n")
                    .bytes(),
            );
            // Valid JSON has line breaks only between its tokens.
            body.extend(
                document
                    .iter()
                    .map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte }),
            );
            body.push(b'\n');
            sent.push(record);
        }
        if let Some(first) = sent.first() {
            let body = Bytes::from(body);
            rejected.extend(
                turn.persist(first.sequence_number, || bulk(server, body.clone(), &sent)).await,
            );
        }
    }
    rejected
}

fn is_object(data: &[u8]) -> bool {
    let is_json = |text| serde_json::from_str::<IgnoredAny>(text).is_ok();
    data.starts_with(b"{") && std::str::from_utf8(data).is_ok_and(is_json)
}

async fn bulk(server: &Url, body: Bytes, sent: &[&UserRecord]) -> Result<Vec<Rejected>, Trouble> {
    let url = format!(
        "{}/_bulk?filter_path=items.*.status,items.*.error",
        server.url.trim_end_matches('/')
    );
    let mut head = Request::post(url).header("content-type", "application/x-ndjson");
    if let Some(user) = &server.username {
        let pair = format!("{user}:{}", server.password.as_deref().unwrap_or_default());
        head = head.header("authorization", format!("Basic {}", STANDARD.encode(pair)));
    } else if let Some(token) = &server.token {
        head = head.header("authorization", format!("ApiKey {token}"));
    }
    let response = async { anyhow::Ok(fetch(head.body(())?.into_parts().0, body, LIMITS).await?) };
    let response = response.await.map_err(|error| Trouble::new("OS.Unreachable", error))?;
    let results: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let items = results["items"].as_array().filter(|items| items.len() == sent.len());
    let items = items.ok_or_else(|| Trouble::of_response("OS.Refused", &response))?;
    let mut rejected = Vec::new();
    for (item, record) in items.iter().zip(sent) {
        let (status, error) = (item["create"]["status"].as_u64(), &item["create"]["error"]);
        let [kind, reason] =
            ["type", "reason"].map(|name| error[name].as_str().unwrap_or_default());
        let trouble = |code| Trouble::new(code, format!("{kind}: {reason}"));
        match status {
            Some(200 | 201 | 409) => {}
            Some(400) if !OF_THE_INDEX.contains(&kind) => {
                rejected.push(Rejected::new(record, trouble("OS.DocumentRejected")));
            }
            _ => return Err(trouble("OS.Refused")),
        }
    }
    Ok(rejected)
}
