//! StopStreamEncryption: stores new records in the clear. Older records keep their keys.

use tristream_state::metadata::Change;

use super::{Api, Error, Members, Reply, encryption};

/// Stops encryption.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let (stream, _) = encryption::take(api, input).await?;
    api.change(&stream, Change::Encryption { key: None }).await
}
