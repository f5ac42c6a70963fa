//! StartStreamEncryption: notes the key with which the user wants records encrypted. The node does not encrypt them yet, and
//! says so in its log (docs/reference/kinesis-api.md).

use super::{Api, Error, Members, Reply, encryption};
use crate::metadata::Change;

/// Notes that records are to be encrypted.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let (stream, key) = encryption::take(api, input).await?;
    let reply = api.change(&stream, Change::Encryption { key: Some(key) }).await?;
    tracing::warn!(stream = %api.arn(&stream.name), "encryption was requested, but only the setting is saved: records are not encrypted on \
         disk");
    Ok(reply)
}
