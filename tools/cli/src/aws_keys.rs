//! Access keys and the region where AWS's tools keep them: in the environment, or in the shared
//! files.
//!
//! Invariant: no error quotes the file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::{Code, Status};
use tristream_client::Signer;
use tristream_http::Web;
pub use tristream_http::credentials::{Environment, Key, NoKey, Role, Source, Sts};
use tristream_proto::sigv4::{Credentials, OWN_REGION};

/// Finds the region as the AWS CLI does.
pub fn region(variable: impl Fn(&str) -> Option<OsString>) -> Option<String> {
    Environment::new(&variable).region()
}

/// Signs the requests to a cluster with the current key of `source`.
pub(crate) fn signer(source: Source) -> Signer {
    let status = |error: NoKey| {
        let code = if error.is_passing { Code::Unavailable } else { Code::Unauthenticated };
        Status::new(code, error.to_string())
    };
    let by_port = Arc::new(Mutex::new(BTreeMap::new()));
    Signer::new(move |port| {
        let source = source.clone();
        let by_port = by_port.clone();
        let port = port.map(str::to_owned);
        Box::pin(async move {
            let mut key = source.key().await.map_err(status)?;
            if let Some(port) = port
                && key.names_role()
            {
                let advice = "with role_arn, set AWS_ENDPOINT_URL_STS to a node's HTTPS URL";
                let sts = local_sts(&port).ok_or_else(|| Status::unauthenticated(advice))?;
                let own =
                    by_port.lock().entry(port).or_insert_with(|| source.with_sts(sts)).clone();
                key = own.key().await.map_err(status)?;
            }
            let headers = key.headers().map_err(|it| Status::unauthenticated(it.to_string()))?;
            Ok((key.credentials, headers))
        })
    })
}

/// The STS of a Kinesis port on this host. From another host, a session's secret would arrive
/// unencrypted.
fn local_sts(port: &str) -> Option<Sts> {
    let is_local = port.starts_with("localhost:")
        || port.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback());
    is_local.then(|| Sts::at(Some(format!("http://{port}")), OWN_REGION, Web::default()))
}

/// A key as a profile of a shared credentials file.
pub(crate) fn profile(name: &str, key: &Credentials) -> String {
    let Credentials { access_key_id: id, secret_access_key: secret } = key;
    format!("[{name}]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n")
}

/// The key of one profile. The last value wins, so a new key can be appended to the file.
pub fn parse(text: &str, name: &str) -> Option<Credentials> {
    tristream_http::credentials::parse(text, name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(id: &str, secret: &str) -> Credentials {
        Credentials { access_key_id: id.to_owned(), secret_access_key: secret.to_owned() }
    }

    #[test]
    fn variables_precede_the_file_and_its_profiles() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        let text = profile("default", &key("A", "a")) + &profile("bob", &key("B", "b"));
        std::fs::write(home.path().join(".aws/credentials"), text).unwrap();
        let found = |set: &[(&str, &str)]| {
            let all = [set, &[("HOME", home.path().to_str().unwrap())]].concat();
            let variable = |name: &str| all.iter().find(|it| it.0 == name).map(|it| it.1.into());
            Environment::new(&variable).written_key().ok().map(|key| key.credentials)
        };
        let id = ("AWS_ACCESS_KEY_ID", "C");
        let secret = ("AWS_SECRET_ACCESS_KEY", "c");
        assert_eq!(found(&[("AWS_PROFILE", "")]), Some(key("A", "a")));
        assert_eq!(found(&[("AWS_PROFILE", "bob")]), Some(key("B", "b")));
        assert_eq!(found(&[("AWS_PROFILE", "bob"), id, secret]), Some(key("C", "c")));
        for lacking in [id, ("AWS_PROFILE", "eve"), ("AWS_SHARED_CREDENTIALS_FILE", "missing")] {
            assert_eq!(found(&[lacking]), None, "{lacking:?}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn each_profile_has_its_last_key_whatever_the_layout(
            written in prop::collection::vec(("[ab+=,.@_-]", "[A-Z0-9]{20}", "[a-zA-Z0-9+/=]{40}"), 1..6),
            end in "[ \t]{0,2}( [#;][ -~]{0,9})?\r?\n(region = x\n|\n|# \\[a\\]\n)?[ \t]{0,2}",
            equals in "[ \t]{0,2}=[ \t]{0,2}",
        ) {
            let text: String = written.iter().map(|it| profile(&it.0, &key(&it.1, &it.2))).collect();
            let text = text.replace(" = ", &equals).replace('\n', &end);
            for (name, ..) in &written {
                let last = written.iter().rfind(|it| it.0 == *name).map(|it| key(&it.1, &it.2));
                prop_assert_eq!(parse(&text, name), last);
            }
            prop_assert_eq!(parse(&text, "c"), None);
        }

        #[test]
        fn no_key_comes_from_another_profile(junk in "[\\[\\]=#;b \né]{0,30}") {
            let text = format!("[a]\n{junk}\n{}", profile("b", &key("B", "b")));
            prop_assert_eq!(parse(&text, "a"), None);
        }
    }
}
