//! Access keys and the region where AWS's tools keep them: in the environment, or in the shared files.
//!
//! Invariant: no error quotes the file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use tristream_proto::sigv4::Credentials;

use crate::text_file;

/// Finds the key as the AWS CLI does. `variable` reads the environment.
pub fn find(variable: impl Fn(&str) -> Option<OsString>) -> anyhow::Result<Credentials> {
    session(variable).map(|(key, _)| key)
}

/// Like [`find`], with the session token from the same place as the key.
pub fn session(
    variable: impl Fn(&str) -> Option<OsString>,
) -> anyhow::Result<(Credentials, Option<String>)> {
    let aws = Environment(&variable);
    match (aws.text("AWS_ACCESS_KEY_ID"), aws.text("AWS_SECRET_ACCESS_KEY")) {
        (Some(access_key_id), Some(secret_access_key)) => {
            let key = Credentials { access_key_id, secret_access_key };
            return Ok((key, aws.text("AWS_SESSION_TOKEN")));
        }
        (None, None) => {}
        _ => bail!("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set"),
    }
    let mut reasons = Vec::new();
    for (file, headers) in aws.files() {
        if !file.try_exists().unwrap_or(true) && file.as_os_str() != "-" {
            reasons.push(format!("{} does not exist", file.display()));
            continue;
        }
        let mut values = values(&text_file::read(&file)?, &headers);
        if let Some(key) = take_key(&mut values) {
            return Ok((key, values.remove("aws_session_token")));
        }
        reasons.push(format!(
            "{} has no access key in the profile [{}]",
            file.display(),
            headers[0]
        ));
    }
    ensure!(!reasons.is_empty(), "HOME is not set");
    bail!("{}", reasons.join(", and "))
}

/// Finds the region as the AWS CLI does.
pub fn region(variable: impl Fn(&str) -> Option<OsString>) -> Option<String> {
    let aws = Environment(&variable);
    aws.text("AWS_REGION").or_else(|| aws.text("AWS_DEFAULT_REGION")).or_else(|| {
        let mut files = aws.files().into_iter();
        files.find_map(|(file, headers)| {
            values(&text_file::read(&file).ok()?, &headers).remove("region")
        })
    })
}

/// The variables of a process. An empty one counts as unset.
struct Environment<'a>(&'a dyn Fn(&str) -> Option<OsString>);

impl Environment<'_> {
    fn path(&self, name: &str) -> Option<PathBuf> {
        (self.0)(name).filter(|value| !value.is_empty()).map(PathBuf::from)
    }

    fn text(&self, name: &str) -> Option<String> {
        self.path(name).map(|value| value.to_string_lossy().trim().to_owned())
    }

    /// The shared files in order of precedence, each with the headers that the profile can have in it.
    fn files(&self) -> Vec<(PathBuf, Vec<String>)> {
        let name = self.text("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        let mut in_config = Vec::from_iter((name == "default").then(|| name.clone()));
        in_config.extend(["", "\"", "'"].map(|quote| format!("profile {quote}{name}{quote}")));
        let file = |variable: &str, at_home: &str, headers: Vec<String>| {
            Some((self.path(variable).or_else(|| Some(self.path("HOME")?.join(at_home)))?, headers))
        };
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials", vec![name]);
        credentials.into_iter().chain(file("AWS_CONFIG_FILE", ".aws/config", in_config)).collect()
    }
}

/// A key as a profile of a shared credentials file.
pub(crate) fn profile(name: &str, key: &Credentials) -> String {
    let Credentials { access_key_id: id, secret_access_key: secret } = key;
    format!("[{name}]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n")
}

/// The key of one profile. The last value wins, so a new key can be appended to the file.
pub fn parse(text: &str, name: &str) -> Option<Credentials> {
    take_key(&mut values(text, &[name.to_owned()]))
}

fn take_key(values: &mut BTreeMap<String, String>) -> Option<Credentials> {
    let access_key_id = values.remove("aws_access_key_id")?;
    Some(Credentials { access_key_id, secret_access_key: values.remove("aws_secret_access_key")? })
}

/// The settings in the sections that have one of these headers.
fn values(text: &str, headers: &[String]) -> BTreeMap<String, String> {
    let (mut is_inside, mut values) = (false, BTreeMap::new());
    for line in text.lines() {
        // No key and no name of a user has a character that begins a comment.
        let line = line.split(['#', ';']).next().unwrap_or_default().trim();
        if let Some(header) = line.strip_prefix('[') {
            let header = header.strip_suffix(']').unwrap_or_default();
            is_inside =
                headers.iter().any(|it| it.split_whitespace().eq(header.split_whitespace()));
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_inside) {
            values.insert(key.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    values.retain(|_, value| !value.is_empty());
    values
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
            find(|name| all.iter().find(|it| it.0 == name).map(|it| it.1.into())).ok()
        };
        let (id, secret) = (("AWS_ACCESS_KEY_ID", "C"), ("AWS_SECRET_ACCESS_KEY", "c"));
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
