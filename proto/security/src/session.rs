//! Temporary credentials of a role. No node stores them.
//!
//! The session token is `CLAIMS.CODE`, in characters that a URL does not escape. The code and the
//! secret access key are HMACs of the claims under different keys. Invariant: the token, which
//! every request shows, does not reveal the secret.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::hmac;
use serde::{Deserialize, Serialize};
use tristream_proto::domain::Timestamp;

use crate::secret::derive;
use crate::{Secret, Secrets};

/// The claims of a session token. The verifier must check that they still hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    /// The temporary access key ID.
    pub id: String,
    /// The `RoleSessionName`.
    pub name: String,
    /// `role/NAME`.
    pub role: String,
    /// Distinguishes the role from a later one of its name.
    pub role_created: Timestamp,
    /// The ID of the permanent key that has assumed the role.
    pub source: String,
    /// When it stops being valid.
    pub expires: Timestamp,
}

impl Session {
    /// The session token and the secret access key.
    pub fn seal(&self, secret: &Secret) -> (String, String) {
        let claims = URL_SAFE_NO_PAD.encode(serde_json::json!(self).to_string());
        let code = URL_SAFE_NO_PAD.encode(hmac::sign(&key(secret), claims.as_bytes()));
        (format!("{claims}.{code}"), secret_key(secret, &claims))
    }

    /// The claims and the secret access key of a token that one of `secrets` has sealed, even if it
    /// has expired.
    pub fn open(token: &str, secrets: &Secrets) -> Option<(Session, String)> {
        let (claims, code) = token.split_once('.')?;
        let code = URL_SAFE_NO_PAD.decode(code).ok()?;
        let has_sealed = |it: &&Secret| hmac::verify(&key(it), claims.as_bytes(), &code).is_ok();
        let secret = secrets.all().iter().find(has_sealed)?;
        let session = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
        Some((session, secret_key(secret, claims)))
    }
}

fn key(secret: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &secret.derive("session tokens"))
}

fn secret_key(secret: &Secret, claims: &str) -> String {
    STANDARD.encode(&derive(&secret.derive("session keys"), claims.as_bytes())[..30])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_token_opens_only_unchanged_and_with_its_secret(
            name in ".{0,9}", at: prop::sample::Index, letter in "[ -~]?",
        ) {
            let old = Secret::new([1; 32]);
            let new = Secret::new([2; 32]);
            let session = Session { name, ..Session::default() };
            let (token, key) = session.seal(&old);
            let both = Secrets::from(old).rotated(new.clone());
            prop_assert_eq!(Session::open(&token, &both), Some((session, key)));
            prop_assert_eq!(Session::open(&token, &new.into()), None);
            let mut changed = token.clone();
            let at = at.index(token.len());
            changed.replace_range(at..=at, &letter);
            prop_assert!(changed == token || Session::open(&changed, &both).is_none());
        }
    }
}
