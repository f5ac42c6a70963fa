//! `tristream backup` without a directory: has a cluster write a restore point to its archive.

use std::time::Duration;

use anyhow::bail;
use indicatif::HumanBytes;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::transport::Endpoint;
use tonic::{Code, Status};
use tristream_client::{Access, NodeChannel};
use tristream_proto::domain::Timestamp;
use tristream_proto::wire::{self, archive_client::ArchiveClient};

use super::keys::{self, Choice};
use crate::endpoints::Endpoints;
use crate::{screen, when};

/// How long failures are retried. An election, or a point that the cluster writes by itself, causes
/// some.
const PATIENCE: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(
    endpoints: &Endpoints,
    choice: Option<Choice>,
    is_json: bool,
) -> anyhow::Result<()> {
    let includes_storage_keys = choice.map(|choice| choice == Choice::Include);
    let point = write(endpoints, wire::WriteRestorePointRequest { includes_storage_keys }).await?;

    let begun = when::show(Timestamp(point.begun_ms));
    let secret_id = Some(point.secret_id.as_str()).filter(|id| !id.is_empty());
    let included_ids = &point.included_storage_key_ids;
    let mut missing_ids = match choice {
        Some(Choice::Include) => point.storage_key_ids.clone(),
        Some(Choice::Kept) => Vec::new(),
        None => point.local_storage_key_ids.clone(),
    };
    missing_ids.retain(|id| !included_ids.contains(id));

    let wire::WriteRestorePointResponse { url, prefix, shards, bytes, .. } = &point;
    screen::line(if is_json {
        let summary = json!({
            "archive": url,
            "cluster": prefix,
            "begun": begun,
            "shards": shards,
            "bytes": bytes,
            "secret_id": secret_id,
            "storage_key_ids": point.storage_key_ids,
            "included_storage_key_ids": included_ids,
            "missing_storage_key_ids": missing_ids,
        });
        summary.to_string()
    } else {
        let bytes = HumanBytes(*bytes);
        format!("{url} holds cluster {prefix} as of {begun}: {shards} shards, {bytes}")
    })?;

    keys::remind(secret_id, &point.storage_key_ids, included_ids);
    keys::check_none_missing(&missing_ids, " when all nodes have that key and this release")
}

async fn write(
    endpoints: &Endpoints,
    request: wire::WriteRestorePointRequest,
) -> anyhow::Result<wire::WriteRestorePointResponse> {
    let access = endpoints.access()?;
    let mut failing_since = None;
    let spinner =
        indicatif::ProgressBar::new_spinner().with_message("uploading the newest records");
    spinner.enable_steady_tick(Duration::from_millis(200));

    loop {
        let mut reasons = Vec::new();
        for address in &endpoints.endpoints {
            let status = match request_point(address, access.clone(), request).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            match status.code() {
                Code::FailedPrecondition => {
                    bail!(
                        "the cluster has no archive, so name the directory of the backup: tristream backup DIR"
                    )
                }
                Code::Unauthenticated | Code::PermissionDenied => {
                    bail!("access denied: {} ({})", status.message(), endpoints.access_advice())
                }
                Code::InvalidArgument => bail!("{}", status.message()),
                _ => reasons.push(format!("{address}: {}", status.message())),
            }
        }

        if failing_since.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
            bail!(
                "no restore point was confirmed (see `tristream status`, and try again): {}",
                reasons.join("; ")
            );
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Asks the node at a peer address once to write a restore point.
pub async fn request_point(
    address: &str,
    access: Option<Access>,
    request: wire::WriteRestorePointRequest,
) -> Result<wire::WriteRestorePointResponse, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| Status::invalid_argument(format!("{address:?} is not a host:port")))?
        .connect_timeout(SILENCE_MAX)
        .http2_keep_alive_interval(SILENCE_MAX)
        .keep_alive_timeout(SILENCE_MAX);
    let mut node = ArchiveClient::new(NodeChannel::lazy(&endpoint, access));
    Ok(node.write_restore_point(request).await?.into_inner())
}
