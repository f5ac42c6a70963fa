//! The public items that the client's re-exports gained after release 0.4.0, up to release 0.7.0.

use std::fmt::Debug;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tristream_client::domain::BatchError;
use tristream_client::recording::Route;
use tristream_client::wire::ClusterStatusResponse;
use tristream_client::{Credentials, domain, recording, status};

use crate::has_type;

const _: &str = domain::DIRECT_PUT_PREFIX;

fn domain_is_job_group(name: &str) -> bool {
    domain::is_job_group(name)
}

const _: usize = domain::Batch::ENVELOPE_BYTES;
const _: usize = domain::Batch::TAG_BYTES;
fn domain_batch_encode_to_encrypt(
    it: &domain::Batch,
    prefix: &[u8],
    envelope: &[u8; domain::Batch::ENVELOPE_BYTES],
) -> (BytesMut, usize) {
    domain::Batch::encode_to_encrypt(it, prefix, envelope)
}
fn domain_batch_envelope(
    payload: &[u8],
) -> Result<Option<(&[u8; domain::Batch::ENVELOPE_BYTES], usize)>, BatchError> {
    domain::Batch::envelope(payload)
}
fn domain_batch_decode_decrypted(payload: Bytes) -> Result<domain::Batch, BatchError> {
    domain::Batch::decode_decrypted(payload)
}

fn recording_note_variants(it: recording::Note) {
    match it {
        recording::Note::Replicas { zone, node, has, of } => {
            has_type::<String>(zone);
            has_type::<u64>(node);
            has_type::<u64>(has);
            has_type::<u64>(of);
        }
        recording::Note::Moves { routes } => {
            has_type::<Vec<Route>>(routes);
        }
        _ => {}
    }
}

implements!(recording::Route: Clone + Debug + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync);
fn recording_route_fields(it: &recording::Route) {
    has_type::<&String>(&it.from);
    has_type::<&String>(&it.to);
    has_type::<&String>(&it.reason);
    has_type::<&u64>(&it.groups);
}

implements!(Credentials: Debug + Clone + PartialEq + Eq + Send + Sync);
fn credentials_literal(access_key_id: String, secret_access_key: String) -> Credentials {
    Credentials { access_key_id, secret_access_key }
}

fn status_shortfall(
    earlier: &ClusterStatusResponse,
    now: &ClusterStatusResponse,
    node: u64,
) -> Option<String> {
    status::shortfall(earlier, now, node)
}

implements!(status::Cluster: From<ClusterStatusResponse> + Serialize + Send + Sync);
