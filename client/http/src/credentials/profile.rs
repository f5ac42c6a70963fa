//! Access keys, roles and the region where AWS's tools keep them: in variables, or in the shared
//! files.
//!
//! Invariant: no error quotes a secret.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, bail, ensure};
use tristream_proto::sigv4::Credentials;

use super::{Key, Proof, Recipe, Role};
use crate::text;

const VARIABLES: [&str; 8] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_PROFILE",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_STS",
];

type Values = BTreeMap<String, String>;

/// AWS's variables, of which an empty one counts as unset, and the shared files in order of
/// precedence.
#[derive(Clone)]
pub struct Environment {
    variables: BTreeMap<&'static str, String>,
    files: Vec<SharedFile>,
}

#[derive(Clone)]
struct SharedFile {
    path: PathBuf,
    is_config: bool,
    /// The text of a pipe, which can be read only once.
    piped: OnceLock<String>,
}

impl Environment {
    /// That of this process.
    pub fn real() -> Environment {
        Environment::new(&|name| std::env::var_os(name))
    }

    /// The one that `variable` reads.
    pub fn new(variable: &dyn Fn(&str) -> Option<OsString>) -> Environment {
        let path = |name: &str| variable(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let text = |name: &'static str| Some((name, path(name)?.to_string_lossy().trim().into()));
        let file = |name: &str, at_home: &str, is_config| {
            let path = path(name).or_else(|| Some(path("HOME")?.join(at_home)))?;
            Some(SharedFile { path, is_config, piped: OnceLock::new() })
        };
        let credentials = file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials", false);
        let files = credentials.into_iter().chain(file("AWS_CONFIG_FILE", ".aws/config", true));
        let variables = VARIABLES.into_iter().filter_map(text).collect();
        Environment { variables, files: files.collect() }
    }

    /// Finds the region as the AWS CLI does.
    pub fn region(&self) -> Option<String> {
        let named = self.text("AWS_REGION").or_else(|| self.text("AWS_DEFAULT_REGION"));
        named.or_else(|| self.setting("region"))
    }

    /// The key in the variables or in the profile itself, without regard to roles.
    pub fn written_key(&self) -> anyhow::Result<Key> {
        self.key_in_variables()?.map_or_else(|| self.read(&self.profile()).0, Ok)
    }

    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    pub(super) fn setting(&self, name: &str) -> Option<String> {
        self.read(&self.profile()).1.remove(name)
    }

    /// Finds the key and the roles as the AWS CLI does.
    pub(super) fn recipe(&self) -> anyhow::Result<Recipe> {
        if let Some(key) = self.key_in_variables()? {
            return Ok(Proof::Key(key).into());
        }

        let mut name = self.profile();
        let mut seen = Vec::new();
        let mut roles = Vec::new();
        let proof = loop {
            let (key, mut values) = self.read(&name);
            // In a source profile, a key precedes a role, so a profile can be its own source.
            if !seen.is_empty() && key.is_ok() {
                break Proof::Key(key?);
            }
            let Some(arn) = values.remove("role_arn") else { break Proof::Key(key?) };
            ensure!(!seen.contains(&name), "source_profile leads back to the profile [{name}]");

            let [session_name, external_id, seconds] =
                ["role_session_name", "external_id", "duration_seconds"]
                    .map(|it| values.remove(it));
            let role = Role { arn, session_name, external_id, seconds };
            if let Some(file) = values.remove("web_identity_token_file") {
                break Proof::WebIdentity(role, file);
            }

            let Some(source) = values.remove("source_profile") else {
                break Proof::Key(key.ok().with_context(|| {
                    format!(
                        "role_arn in the profile [{name}] needs source_profile or \
                         web_identity_token_file; credential_source is not supported"
                    )
                })?);
            };
            roles.insert(0, role);
            seen.push(std::mem::replace(&mut name, source));
        };

        Ok(Recipe { proof, roles })
    }

    fn profile(&self) -> String {
        self.text("AWS_PROFILE").unwrap_or_else(|| "default".to_owned())
    }

    fn key_in_variables(&self) -> anyhow::Result<Option<Key>> {
        match (self.text("AWS_ACCESS_KEY_ID"), self.text("AWS_SECRET_ACCESS_KEY")) {
            (Some(id), Some(secret)) => {
                Key::new(id, secret, self.text("AWS_SESSION_TOKEN")).map(Some)
            }
            (None, None) => Ok(None),
            _ => bail!("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set"),
        }
    }

    /// A profile's key, whose parts all come from one file, and its other settings.
    fn read(&self, name: &str) -> (anyhow::Result<Key>, Values) {
        let mut key = None;
        let mut all = Values::new();
        let mut reasons = Vec::new();
        for file in &self.files {
            let path = file.path.display();
            let headers = file.headers(name);
            match file.text() {
                Ok(None) => reasons.push(format!("{path} does not exist")),
                Ok(Some(text)) => {
                    let mut values = values(&text, &headers);
                    let token = values.remove("aws_session_token");
                    let own = take_key(&mut values);
                    key = key
                        .or(own.map(|it| Key::new(it.access_key_id, it.secret_access_key, token)));
                    values.append(&mut all);
                    all = values;
                    reasons
                        .push(format!("{path} has no access key in the profile [{}]", headers[0]));
                }
                Err(error) => key = key.or(Some(Err(error.context(format!("cannot read {path}"))))),
            }
        }
        if reasons.is_empty() {
            reasons.push("HOME is not set".to_owned());
        }
        (key.unwrap_or_else(|| bail!("{}", reasons.join(", and "))), all)
    }
}

impl SharedFile {
    /// The headers that a profile can have in this file.
    fn headers(&self, name: &str) -> Vec<String> {
        let plain = (!self.is_config || name == "default").then(|| name.to_owned());
        let quoted = ["", "\"", "'"].map(|quote| format!("profile {quote}{name}{quote}"));
        plain.into_iter().chain(quoted.into_iter().filter(|_| self.is_config)).collect()
    }

    fn text(&self) -> anyhow::Result<Option<String>> {
        if let Some(text) = self.piped.get() {
            return Ok(Some(text.clone()));
        }
        let (text, is_file) = match File::open(&self.path) {
            _ if self.path.as_os_str() == "-" => (text::read(io::stdin())?, false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
            Ok(file) => (text::read(&file)?, file.metadata()?.is_file()),
        };
        Ok(Some(if is_file { text } else { self.piped.get_or_init(|| text).clone() }))
    }
}

/// The key of one profile. The last value wins, so a new key can be appended to the file.
pub fn parse(text: &str, name: &str) -> Option<Credentials> {
    take_key(&mut values(text, &[name.to_owned()]))
}

fn take_key(values: &mut Values) -> Option<Credentials> {
    let access_key_id = values.remove("aws_access_key_id")?;
    Some(Credentials { access_key_id, secret_access_key: values.remove("aws_secret_access_key")? })
}

/// The settings in the sections that have one of these headers. `rust-ini` would let a line without
/// `=` hide the next header, and so take the key of another profile.
fn values(text: &str, headers: &[String]) -> Values {
    let mut is_inside = false;
    let mut values = BTreeMap::new();
    for line in text.lines() {
        // A file that was appended to another brings its own byte-order mark.
        let line = line.trim_start_matches('\u{feff}');
        // No key and no name of a user has a character that begins a comment.
        let line = line.split(['#', ';']).next().unwrap_or_default().trim();
        if let Some(header) = line.strip_prefix('[') {
            let header = header.strip_suffix(']').unwrap_or_default();
            is_inside =
                headers.iter().any(|it| it.split_whitespace().eq(header.split_whitespace()));
        } else if let Some((key, value)) = line.split_once('=')
            && is_inside
        {
            values.insert(key.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    values.retain(|_, value| !value.is_empty());
    values
}
