//! What the two operations on encryption share, and what other responses say about encryption.

use tristream_proto::domain::SequenceNumber;

use super::address::Address;
use super::validate::{Checks, Text};
use super::{Api, Error, Members, Stream};

const KEY_ID: Text = Text::new(1, 2048);

/// The stream, which is ACTIVE, and the key that the request names.
pub(super) async fn take(api: &Api, mut input: Members) -> Result<(Stream, String), Error> {
    let address = Address::take(&mut input)?;
    let kind = input.text("EncryptionType")?;
    let key = input.text("KeyId")?;
    let mut checks = Checks::new();
    checks.required("encryptionType", &kind);
    checks.one_of("encryptionType", kind.as_deref(), &["NONE", "KMS"]);
    checks.required("keyId", &key);
    checks.text("keyId", key.as_deref(), KEY_ID);
    address.check(&mut checks);
    checks.finish()?;

    let stream = api.newest(&address.resolve(api)?).await?.stream;
    if kind.as_deref() != Some("KMS") {
        return Err(Error::InvalidArgument("EncryptionType must be KMS.".to_owned()));
    }
    api.check_active(&stream)?;
    Ok((stream, key.unwrap_or_default()))
}

/// `EncryptionType` in the response to a put that has stored these records.
pub(super) fn of_put(
    api: &Api,
    stream: &Stream,
    stored: impl Iterator<Item = SequenceNumber>,
) -> Option<&'static str> {
    stream.settings.encryption_key.as_ref()?;
    api.streams.are_encrypted(stream, &stored.collect::<Vec<_>>()).then_some("KMS")
}
