//! Access keys where AWS's tools keep them: in the environment, or in a shared credentials file.
//!
//! Invariant: no error quotes the file.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, bail};
use tristream_proto::sigv4::Credentials;

use crate::text_file;

/// Finds the key as the AWS CLI does. `variable` reads the environment.
pub fn find(variable: impl Fn(&str) -> Option<OsString>) -> anyhow::Result<Credentials> {
    let variable = |name| variable(name).filter(|value| !value.is_empty());
    let text = |name| variable(name).map(|value| value.to_string_lossy().trim().to_owned());
    match (text("AWS_ACCESS_KEY_ID"), text("AWS_SECRET_ACCESS_KEY")) {
        (Some(access_key_id), Some(secret_access_key)) => {
            return Ok(Credentials { access_key_id, secret_access_key });
        }
        (None, None) => {}
        _ => bail!("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set"),
    }
    let at_home = || Some(PathBuf::from(variable("HOME")?).join(".aws/credentials"));
    let file = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from).or_else(at_home);
    let file = file.context("HOME is not set")?;
    let name = text("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    parse(&text_file::read(&file)?, &name)
        .with_context(|| format!("{} has no access key in the profile [{name}]", file.display()))
}

/// A key as a profile of a shared credentials file.
pub(crate) fn profile(name: &str, key: &Credentials) -> String {
    let Credentials { access_key_id: id, secret_access_key: secret } = key;
    format!("[{name}]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n")
}

/// The key of one profile. The last value wins, so a new key can be appended to the file.
pub fn parse(text: &str, name: &str) -> Option<Credentials> {
    let (mut is_inside, mut id, mut secret) = (false, None, None);
    for line in text.lines() {
        // No key and no name of a user has a character that begins a comment.
        let line = line.split(['#', ';']).next().unwrap_or_default().trim();
        if let Some(header) = line.strip_prefix('[') {
            is_inside = header.strip_suffix(']').map(str::trim) == Some(name);
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_inside) {
            let value = Some(value.trim().to_owned()).filter(|value| !value.is_empty());
            match key.trim().to_ascii_lowercase().as_str() {
                "aws_access_key_id" => id = value,
                "aws_secret_access_key" => secret = value,
                _ => {}
            }
        }
    }
    Some(Credentials { access_key_id: id?, secret_access_key: secret? })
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
