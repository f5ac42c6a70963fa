//! The cluster secret, the text of its file, and the keys that derive from it.
//!
//! The file has one secret per line, as 64 hexadecimal digits: one, or during a rotation the new
//! one and then the old one. Invariant: each purpose has a key of its own, and none reveals the
//! secret or another key.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use tristream_proto::sigv4::Credentials;

/// The length of a secret.
pub const SECRET_BYTES: usize = 32;

/// The most secrets in a file.
const SECRETS_MAX: usize = 2;

/// A cluster secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: [u8; SECRET_BYTES],
    id: String,
}

impl Secret {
    /// The secret that consists of these random bytes.
    pub fn new(bytes: [u8; SECRET_BYTES]) -> Secret {
        Secret { bytes, id: hex::encode(&derive(&bytes, b"id")[..8]) }
    }

    /// A public name for it.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The key that ignores all policies.
    pub fn root_key(&self) -> Credentials {
        self.access_key("ROOT")
    }

    /// The key with which nodes call each other's HTTP ports.
    pub fn node_key(&self) -> Credentials {
        self.access_key("NODE")
    }

    /// The key of workers, which may only fetch jobs and act with roles.
    pub fn worker_key(&self) -> Credentials {
        self.access_key("WORK")
    }

    fn access_key(&self, kind: &str) -> Credentials {
        Credentials {
            access_key_id: format!("{kind}{}", self.id.to_uppercase()),
            secret_access_key: STANDARD.encode(&self.derive(&format!("access key {kind}"))[..30]),
        }
    }

    pub(crate) fn derive(&self, purpose: &str) -> [u8; 32] {
        derive(&self.bytes, purpose.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({})", self.id)
    }
}

/// HMAC-SHA256, which is a sound key derivation function for a uniformly random key.
pub(crate) fn derive(key: &[u8; 32], purpose: &[u8]) -> [u8; 32] {
    let mut derived = [0; 32];
    derived.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), purpose).as_ref());
    derived
}

/// The secrets that a node trusts, the newest first. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets(Vec<Secret>);

impl Secrets {
    /// Reads the text of a secret file. It may have blank lines, `#` comments, CRLF and a
    /// byte-order mark.
    ///
    /// # Errors
    /// A sentence that quotes nothing of the text.
    pub fn parse(text: &str) -> Result<Secrets, String> {
        let mut secrets = Vec::new();
        for (at, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let bytes = hex::decode(line).ok().and_then(|bytes| bytes.try_into().ok());
            let secret = bytes.map(Secret::new).ok_or_else(|| {
                format!("line {} is not 64 hexadecimal digits (`openssl rand -hex 32`)", at + 1)
            })?;
            if !secrets.contains(&secret) {
                secrets.push(secret);
            }
            if secrets.len() > SECRETS_MAX {
                return Err(format!("it has more than {SECRETS_MAX} secrets"));
            }
        }
        if secrets.is_empty() { Err("it has no secret".to_owned()) } else { Ok(Secrets(secrets)) }
    }

    /// The text of their file.
    pub fn text(&self) -> String {
        self.0.iter().map(|secret| hex::encode(secret.bytes) + "\n").collect()
    }

    /// The newest one.
    pub fn newest(&self) -> &Secret {
        &self.0[0]
    }

    /// All of them, the newest first.
    pub fn all(&self) -> &[Secret] {
        &self.0
    }

    /// The one with this ID.
    pub fn get(&self, id: &str) -> Option<&Secret> {
        self.0.iter().find(|secret| secret.id == id)
    }

    /// Begins a rotation: `new`, followed by the newest one so far.
    #[must_use]
    pub fn rotated(&self, new: Secret) -> Secrets {
        Secrets(vec![new, self.newest().clone()])
    }
}

impl From<Secret> for Secrets {
    fn from(secret: Secret) -> Secrets {
        Secrets(vec![secret])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// These values are a stored format: users keep the root key, and the metadata names the ID.
    #[test]
    fn the_id_and_the_root_key_of_a_secret_never_change() {
        let root = Secret::new([7; 32]).root_key();
        assert_eq!(root.access_key_id, "ROOTEE3532246F33F6A2");
        assert_eq!(root.secret_access_key, "lhpQxjK/RI8JFXxp/ODCg1mUg+ucH3dNXMlFyBm+");
        assert_ne!(Secret::new([7; 32]).node_key().secret_access_key, root.secret_access_key);
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let text = format!("\u{feff}# new\r\n{}\r\n\r\n  {}", "AB".repeat(32), "07".repeat(32));
        let expected = Secrets::from(Secret::new([7; 32])).rotated(Secret::new([0xab; 32]));
        assert_eq!(Secrets::parse(&text), Ok(expected));
    }

    #[test]
    fn a_bad_file_is_refused_without_quoting_it() {
        let three = ["01", "02", "03"].map(|byte| byte.repeat(32)).join("\n");
        for (text, why) in [("", "no secret"), ("\nhunter2", "line 2"), (&three, "more than 2")] {
            let error = Secrets::parse(text).expect_err("a bad file");
            assert!(error.contains(why), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn secrets_survive_their_file(old: [u8; 32], new: [u8; 32]) {
            let secrets = Secrets::from(Secret::new(old)).rotated(Secret::new(new));
            prop_assert_eq!(Secrets::parse(&secrets.text()), Ok(secrets));
        }

        #[test]
        fn only_64_digits_are_a_secret(text in "[0-9a-fA-Fgé+ ]{60,66}") {
            let line = text.trim();
            let is_valid = line.len() == 64 && line.chars().all(|it| it.is_ascii_hexdigit());
            prop_assert_eq!(Secrets::parse(&text).is_ok(), is_valid);
        }
    }
}
