//! StopStreamEncryption: notes that the user wants records in clear.

use super::{Api, Error, Members, Reply, encryption};
use crate::metadata::Change;

/// Notes that records are not to be encrypted any more.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let (stream, _) = encryption::take(api, input).await?;
    api.change(&stream, Change::Encryption { key: None }).await
}
