//! Bearer tokens, for callers that cannot sign: monitors and the console.
//!
//! A token is `PURPOSE.ACCESS_KEY_ID.EXPIRY.CODE`, where the code is an HMAC under the cluster
//! secret. No node stores it. Invariant: a token only names a key, so it grants no more than that
//! key does at the time of its use.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use tristream_proto::domain::Timestamp;

use crate::{Secret, Secrets};

/// What a token may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Reading a node's own pages.
    Observe,
    /// Opening a console session.
    Login,
    /// Everything that the console does.
    Session,
}

const PURPOSES: [(Purpose, &str); 3] =
    [(Purpose::Observe, "observe"), (Purpose::Login, "login"), (Purpose::Session, "session")];

/// The content of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// What it may be used for.
    pub purpose: Purpose,
    /// The key on whose behalf it acts.
    pub access_key_id: String,
    /// When it stops being valid.
    pub expires: Timestamp,
}

impl Token {
    /// The token as text.
    pub fn seal(&self, secret: &Secret) -> String {
        let purpose = PURPOSES.iter().find(|it| it.0 == self.purpose).map_or("", |it| it.1);
        let claims = format!("{purpose}.{}.{}", self.access_key_id, self.expires.0);
        let code = URL_SAFE_NO_PAD.encode(hmac::sign(&key(secret), claims.as_bytes()));
        format!("{claims}.{code}")
    }

    /// The content of a token that one of `secrets` has sealed, unless it has expired.
    pub fn open(text: &str, secrets: &Secrets, now: Timestamp) -> Option<Token> {
        let (claims, code) = text.rsplit_once('.')?;
        let code = URL_SAFE_NO_PAD.decode(code).ok()?;
        let has_sealed = |it: &&Secret| hmac::verify(&key(it), claims.as_bytes(), &code).is_ok();
        secrets.all().iter().find(has_sealed)?;
        let (purpose, rest) = claims.split_once('.')?;
        let (access_key_id, expires) = rest.rsplit_once('.')?;
        let token = Token {
            purpose: PURPOSES.iter().find(|it| it.1 == purpose)?.0,
            access_key_id: access_key_id.to_owned(),
            expires: Timestamp(expires.parse().ok()?),
        };
        (now < token.expires).then_some(token)
    }
}

fn key(secret: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &secret.derive("tokens"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_token_opens_only_unchanged_in_time_and_with_its_secret(
            purpose in 0..3usize,
            access_key_id in "[A-Z0-9.]{1,20}",
            expires in 1..u64::MAX,
            at: prop::sample::Index,
            letter in "[ -~]",
        ) {
            let old = Secret::new([1; 32]);
            let new = Secret::new([2; 32]);
            let token = Token { purpose: PURPOSES[purpose].0, access_key_id, expires: Timestamp(expires) };
            let text = token.seal(&old);
            let before = Timestamp(expires - 1);
            let both = Secrets::from(old).rotated(new.clone());

            prop_assert_eq!(Token::open(&text, &both, before), Some(token));
            prop_assert_eq!(Token::open(&text, &both, Timestamp(expires)), None);
            prop_assert_eq!(Token::open(&text, &new.into(), before), None);
            let mut changed = text.clone();
            let at = at.index(text.len());
            changed.replace_range(at..=at, &letter);
            prop_assert!(changed == text || Token::open(&changed, &both, before).is_none());
        }
    }
}
