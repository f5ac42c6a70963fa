//! `assumeRoleARN`: the input of STS's AssumeRole, and the credentials in its response.

use http::Uri;
use tristream_proto::sigv4::{Credentials, escape};

/// A key, and its session token.
pub(crate) type Key = (Credentials, Option<String>);

#[derive(Clone, Debug)]
pub(crate) struct Role {
    pub(crate) arn: String,
    pub(crate) external_id: Option<String>,
    /// By default, STS is at the URL to which the records go.
    pub(crate) endpoint: Option<Uri>,
}

impl Role {
    /// The form that asks for a session of one hour.
    pub(crate) fn form(&self) -> String {
        let id =
            self.external_id.as_ref().map(|it| format!("&ExternalId={}", escape(it.as_bytes())));
        format!(
            "Action=AssumeRole&Version=2011-06-15&RoleSessionName=tristream-agent&RoleArn={}{}",
            escape(self.arn.as_bytes()),
            id.unwrap_or_default()
        )
    }
}

/// The credentials in a response. None of them has a character that XML escapes.
pub(crate) fn key_in(xml: &str) -> Option<Key> {
    let [id, secret, token] =
        ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|it| element(xml, it));
    Some((Credentials { access_key_id: id?, secret_access_key: secret? }, Some(token?)))
}

/// The text of the first element of this name.
pub(crate) fn element(xml: &str, name: &str) -> Option<String> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(crate::seeded(64))]

        #[test]
        fn an_element_is_read_whole_or_not_at_all(text in "[a-z/+=.]{0,9}", end in 0..30_usize) {
            let xml = format!("<AB>x</AB><A>{text}</A>");
            let expected = (end > 13 + text.len()).then_some(text);
            prop_assert_eq!(super::element(&xml[..end.min(xml.len())], "A"), expected);
        }
    }
}
