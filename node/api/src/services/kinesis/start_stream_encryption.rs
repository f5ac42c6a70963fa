//! StartStreamEncryption: encrypts new records with a new data key
//! (docs/operating/encryption.md).

use tristream_state::metadata::Change;

use super::{Api, Error, Members, Reply, encryption};

/// Starts encryption, or rotates the data key.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let (stream, key) = encryption::take(api, input).await?;
    api.change(&stream, Change::Encryption { key: Some(key) }).await
}
