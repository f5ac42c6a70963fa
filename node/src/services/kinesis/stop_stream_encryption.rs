//! StopStreamEncryption: stores new records in the clear. Older records keep their keys.

use super::{Api, Error, Members, Reply, encryption};
use crate::metadata::Change;

/// Stops encryption.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let (stream, _) = encryption::take(api, input).await?;
    api.change(&stream, Change::Encryption { key: None }).await
}
