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

use crate::endpoints::Endpoints;
use crate::{screen, when};

/// How long failures are retried. An election, or a point that the cluster writes by itself, causes
/// some.
const PATIENCE: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(5);

pub(super) async fn run(endpoints: &Endpoints, is_json: bool) -> anyhow::Result<()> {
    let wire::WriteRestorePointResponse {
        url,
        prefix,
        begun_ms,
        shards,
        bytes,
        secret_id,
        storage_key_ids,
    } = write(endpoints).await?;
    let begun = when::show(Timestamp(begun_ms));
    let secret_id = Some(secret_id).filter(|id| !id.is_empty());
    screen::line(if is_json {
        json!({
            "archive": url, "cluster": prefix, "begun": begun, "shards": shards, "bytes": bytes, "secret_id": secret_id,
            "storage_key_ids": storage_key_ids,
        }).to_string()
    } else {
        format!(
            "{url} holds cluster {prefix} as of {begun}: {shards} shards, {}",
            HumanBytes(bytes)
        )
    })?;
    super::remind_of_keys(secret_id.as_ref(), &storage_key_ids);
    Ok(())
}

async fn write(endpoints: &Endpoints) -> anyhow::Result<wire::WriteRestorePointResponse> {
    let access = endpoints.access()?;
    let mut failing_since = None;
    let spinner =
        indicatif::ProgressBar::new_spinner().with_message("uploading the newest records");
    spinner.enable_steady_tick(Duration::from_millis(200));

    loop {
        let mut reasons = Vec::new();
        for address in &endpoints.endpoints {
            let status = match request_point(address, access.clone()).await {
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
) -> Result<wire::WriteRestorePointResponse, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| Status::invalid_argument(format!("{address:?} is not a host:port")))?
        .connect_timeout(SILENCE_MAX)
        .http2_keep_alive_interval(SILENCE_MAX)
        .keep_alive_timeout(SILENCE_MAX);
    let mut node = ArchiveClient::new(NodeChannel::lazy(&endpoint, access));
    Ok(node.write_restore_point(wire::WriteRestorePointRequest {}).await?.into_inner())
}
