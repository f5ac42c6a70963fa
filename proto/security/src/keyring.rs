//! Encrypts small values for the metadata: the secrets of access keys, and the data keys of
//! streams.
//!
//! Each cluster secret yields one wrapping key. A rotation stores the former wrapping keys under
//! the new one, so no value is encrypted again. Invariants: the current secret opens every value,
//! and a former secret opens none that was wrapped after it was replaced. A value opens only with
//! the context that it was wrapped for.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use crate::secret::{Secret, Secrets, derive};

/// The random bytes that wrapping a value takes. They must never be used twice.
pub const NONCE_BYTES: usize = 24;

const WRAPPING: &str = "wrapping key";
const FORMER: &str = "former wrapping keys";

/// An encrypted value. This is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped {
    /// The ID of the secret whose wrapping key was used.
    secret: String,
    /// Base64 of the nonce, the ciphertext and the tag of AES-256-GCM.
    value: String,
}

impl Wrapped {
    /// The ID of the oldest secret that opens it.
    pub fn secret_id(&self) -> &str {
        &self.secret
    }
}

/// The cluster's current secret and its predecessors, as the metadata stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The ID of the current secret.
    pub current: String,
    /// The wrapping keys of all former secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former: Option<Wrapped>,
}

impl Lineage {
    /// That of a cluster's first secret.
    pub fn first(secret: &Secret) -> Lineage {
        Lineage { current: secret.id().to_owned(), former: None }
    }
}

/// A value cannot be decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a key cannot be decrypted without the cluster secret {0}")]
pub struct MissingKey(pub String);

/// The wrapping keys of a cluster.
#[derive(Clone)]
pub struct Keyring {
    current: String,
    keys: BTreeMap<String, [u8; 32]>,
}

impl Keyring {
    /// Opens a lineage with its current secret, which must be among `secrets`.
    pub fn open(lineage: &Lineage, secrets: &Secrets) -> Result<Keyring, MissingKey> {
        let missing = || MissingKey(lineage.current.clone());
        let mut keyring = Keyring::of(secrets.get(&lineage.current).ok_or_else(missing)?);
        if let Some(former) = &lineage.former {
            let former = serde_json::from_slice(&keyring.unwrap(FORMER, former)?);
            keyring.keys.append(&mut former.map_err(|_| missing())?);
        }
        Ok(keyring)
    }

    /// The keyring of storage keys, which have no lineage. It wraps with the newest one.
    pub fn of_storage_keys(keys: &Secrets) -> Keyring {
        let wrapping_key = |key: &Secret| (key.id().to_owned(), key.derive(WRAPPING));
        let current = keys.newest().id().to_owned();
        Keyring { current, keys: keys.all().iter().map(wrapping_key).collect() }
    }

    fn of(secret: &Secret) -> Keyring {
        let current = secret.id().to_owned();
        Keyring { keys: [(current.clone(), secret.derive(WRAPPING))].into(), current }
    }

    /// The lineage in which `new` has replaced the current secret.
    pub fn rotate(&self, new: &Secret, nonce: [u8; NONCE_BYTES]) -> Lineage {
        let keys = serde_json::json!(self.keys).to_string();
        let former = Some(Keyring::of(new).wrap(FORMER, keys.as_bytes(), nonce));
        Lineage { current: new.id().to_owned(), former }
    }

    /// Encrypts a value. `context` says what it is and whose, for example `access key AKIA…`.
    pub fn wrap(&self, context: &str, value: &[u8], nonce: [u8; NONCE_BYTES]) -> Wrapped {
        let mut sealed = value.to_vec();
        let (key, once) = single_use(&self.keys[&self.current], &nonce);
        if key.seal_in_place_append_tag(once, Aad::from(context), &mut sealed).is_err() {
            unreachable!("AES-GCM takes up to 64 GiB");
        }
        let value = STANDARD.encode([&nonce[..], &sealed].concat());
        Wrapped { secret: self.current.clone(), value }
    }

    /// Decrypts a value that was wrapped for the same context.
    pub fn unwrap(&self, context: &str, wrapped: &Wrapped) -> Result<Vec<u8>, MissingKey> {
        let open = || {
            let mut bytes = STANDARD.decode(&wrapped.value).ok()?;
            let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_BYTES)?;
            let (key, once) = single_use(self.keys.get(&wrapped.secret)?, nonce);
            Some(key.open_in_place(once, Aad::from(context), sealed).ok()?.to_vec())
        };
        open().ok_or_else(|| MissingKey(wrapped.secret.clone()))
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({})", self.current)
    }
}

/// The key for one message, which derives from a random `salt`. AES-GCM's own nonce can therefore
/// be constant.
pub(crate) fn single_use(key: &[u8; 32], salt: &[u8]) -> (LessSafeKey, Nonce) {
    match UnboundKey::new(&AES_256_GCM, &derive(key, salt)) {
        Ok(key) => (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])),
        Err(_) => unreachable!("the key has 32 bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(number: u8) -> Secret {
        Secret::new([number; 32])
    }

    fn open(lineage: &Lineage, number: u8) -> Keyring {
        Keyring::open(lineage, &secret(number).into()).expect("the current secret")
    }

    #[test]
    fn the_current_secret_opens_every_value_and_a_former_one_no_later_value() {
        let first = open(&Lineage::first(&secret(1)), 1);
        let second = open(&first.rotate(&secret(2), [1; 24]), 2);
        let lineage = second.rotate(&secret(3), [2; 24]);
        let third = open(&lineage, 3);

        for keyring in [&first, &second, &third] {
            let wrapped = keyring.wrap("a", b"value", [3; 24]);
            assert_eq!(third.unwrap("a", &wrapped), Ok(b"value".to_vec()));
        }
        assert!(second.unwrap("a", &third.wrap("a", b"value", [4; 24])).is_err());
        assert!(Keyring::open(&lineage, &secret(2).into()).is_err());
    }

    #[test]
    fn a_value_opens_only_in_its_context() {
        let keyring = open(&Lineage::first(&secret(1)), 1);
        assert!(keyring.unwrap("b", &keyring.wrap("a", b"value", [0; 24])).is_err());
    }
}
