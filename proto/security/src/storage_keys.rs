//! The storage keys of a node, and the copy of one that a backup or a restore point holds.
//!
//! Invariant: a copy is sealed if it is made with the cluster secret at hand.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Keyring, MissingKey, NONCE_BYTES, Secret, Secrets, Wrapped};

/// The keys with which a cluster without a secret encrypts its streams.
#[derive(Clone, Debug)]
pub struct StorageKeys {
    /// The first one wraps new data keys.
    pub keys: Secrets,
    /// Whether they may exist only on the cluster's disks, because they were generated or lie in
    /// the secrets directory.
    pub are_local: bool,
}

/// A copy of a storage key. This is a stored format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopy {
    /// The ID of the key.
    pub id: String,
    #[serde(flatten)]
    content: Content,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Content {
    /// The key, as in its file.
    Clear(String),
    /// That text, under the cluster secret.
    Sealed(Wrapped),
}

impl KeyCopy {
    /// A copy that is not sealed.
    pub fn of(key: &Secret) -> KeyCopy {
        let text = Secrets::from(key.clone()).text();
        KeyCopy { id: key.id().to_owned(), content: Content::Clear(text.trim_end().to_owned()) }
    }

    /// The copy, sealed under the cluster secret of `keyring` unless it is sealed already.
    #[must_use]
    pub fn sealed(self, keyring: &Keyring, nonce: [u8; NONCE_BYTES]) -> KeyCopy {
        let Content::Clear(text) = &self.content else { return self };
        let wrapped = keyring.wrap(&self.context(), text.as_bytes(), nonce);
        KeyCopy { id: self.id, content: Content::Sealed(wrapped) }
    }

    /// The key. A sealed copy needs the `keyring` of its cluster.
    pub fn open(&self, keyring: Option<&Keyring>) -> Result<Secret, String> {
        let text = match &self.content {
            Content::Clear(text) => text.clone(),
            Content::Sealed(wrapped) => {
                let missing = || MissingKey(wrapped.secret_id().to_owned()).to_string();
                let bytes = keyring.ok_or_else(missing)?.unwrap(&self.context(), wrapped);
                String::from_utf8_lossy(&bytes.map_err(|error| error.to_string())?).into_owned()
            }
        };

        let key = Secrets::parse(&text)?.get(&self.id).cloned();
        key.ok_or_else(|| "it holds another key".to_owned())
    }

    fn context(&self) -> String {
        format!("storage key {}", self.id)
    }
}

impl fmt::Debug for KeyCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyCopy({})", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Lineage;

    fn keyring(secret: &Secret) -> Keyring {
        Keyring::open(&Lineage::first(secret), &secret.clone().into()).expect("its own secret")
    }

    #[test]
    fn a_clear_copy_has_a_stable_format() {
        let key = Secret::new([7; 32]);
        let stored = format!(r#"{{"id":"ee3532246f33f6a2","clear":"{}"}}"#, "07".repeat(32));

        assert_eq!(serde_json::to_string(&KeyCopy::of(&key)).expect("JSON"), stored);
        let copy: KeyCopy = serde_json::from_str(&stored).expect("a copy");
        assert_eq!(copy.open(None), Ok(key));
    }

    #[test]
    fn a_sealed_copy_opens_only_with_the_secret_or_its_successor() {
        let [key, old, new] = [7, 8, 9].map(|byte| Secret::new([byte; 32]));
        let copy = KeyCopy::of(&key).sealed(&keyring(&old), [1; NONCE_BYTES]);
        let stored = serde_json::to_string(&copy).expect("JSON");
        assert!(!stored.contains("070707"), "{stored}");

        let copy: KeyCopy = serde_json::from_str(&stored).expect("a copy");
        assert!(copy.open(None).is_err_and(|why| why.contains(old.id())));
        assert!(copy.open(Some(&keyring(&new))).is_err());

        let lineage = keyring(&old).rotate(&new, [2; NONCE_BYTES]);
        let rotated = Keyring::open(&lineage, &new.into()).expect("the new secret");
        assert_eq!(copy.open(Some(&rotated)), Ok(key));
    }
}
