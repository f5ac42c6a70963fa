//! The files of a trial, and how its programs are started.
//!
//! Invariant: a program gets no key and no endpoint from the user's environment, so by default its
//! AWS SDK cannot reach AWS.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::json;
use tristream_client::domain::StreamName;

use super::user::User;
use crate::cluster::Cluster;
use crate::guard;
use crate::load::reading;
use crate::setup::report_dir;

/// The key on an open cluster, which takes any.
const ANY_KEY: &str = "test";
/// They would take precedence over the trial's key and endpoint, or spoil its signatures.
const WITHHELD: [&str; 5] = [
    "AWS_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_ENDPOINT_URL_DYNAMODB",
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
];

pub(super) struct Setting {
    pub(super) stream: StreamName,
    pub(super) dir: PathBuf,
    user: Option<User>,
}

/// Starts commands with the variables of the trial, each under a guard.
#[derive(Clone)]
pub(super) struct Launcher {
    variables: Vec<(&'static str, OsString)>,
    user: Option<User>,
}

impl Launcher {
    pub(super) fn set(&mut self, name: &'static str, value: impl Into<OsString>) {
        self.variables.push((name, value.into()));
    }

    /// The same for a program whose endpoint is at this address.
    pub(super) fn calling(&self, address: SocketAddr, authority: &Path) -> Launcher {
        let mut own = self.clone();
        own.set_url(&format!("http://{address}"));
        own.set("TRISTREAM_KINESIS_HOST", "localhost");
        own.set("TRISTREAM_KINESIS_PORT", address.port().to_string());
        own.set("TRISTREAM_KINESIS_CA", authority);
        own
    }

    fn set_url(&mut self, url: &str) {
        self.set("AWS_ENDPOINT_URL", url);
        self.set("AWS_ENDPOINT_URL_KINESIS", url);
    }

    pub(super) fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut command = guard::command()?;
        if let Some(User { uid, gid, home }) = &self.user {
            command.arg(format!("--uid={uid}")).arg(format!("--gid={gid}")).env("HOME", home);
        }
        command.args(["--", "sh", "-c", line]);

        for name in WITHHELD {
            command.env_remove(name);
        }
        command.envs(self.variables.iter().cloned());
        Ok(command)
    }
}

impl Setting {
    /// Creates the directory of the trial with this name. It is private, because its files have the
    /// data of records.
    pub(super) fn new(
        name: &str,
        stream: StreamName,
        user: Option<User>,
    ) -> anyhow::Result<Setting> {
        let dir = report_dir()?.join(name);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir.join("state"));
        created.with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Setting { stream, dir, user })
    }

    pub(super) fn history(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.jsonl"))
    }

    pub(super) fn faults(&self) -> PathBuf {
        self.history("faults")
    }

    /// The recording of the puts that the witness has seen.
    pub(super) fn puts(&self) -> PathBuf {
        self.history("puts")
    }

    /// For a command that calls the cluster directly.
    pub(super) async fn launcher(&self, cluster: &Cluster) -> anyhow::Result<Launcher> {
        let region = self.region(cluster).await?;
        let key = cluster.client.access().map(|access| access.credentials());

        let mut launcher = Launcher { variables: Vec::new(), user: self.user.clone() };
        launcher.set_url(&cluster.entrance().url());
        launcher.set("TRISTREAM_STREAM", self.stream.as_str());
        launcher.set("TRISTREAM_STATE", std::path::absolute(self.dir.join("state"))?);
        launcher.set("TRISTREAM_ENDPOINTS", cluster.peers().join(","));
        launcher.set("AWS_REGION", &region);
        launcher.set("AWS_DEFAULT_REGION", region);
        launcher.set("AWS_ACCESS_KEY_ID", key.map_or(ANY_KEY, |key| &key.access_key_id));
        launcher.set("AWS_SECRET_ACCESS_KEY", key.map_or(ANY_KEY, |key| &key.secret_access_key));
        launcher.set("AWS_EC2_METADATA_DISABLED", "true");

        // A consumer's output is a terminal, but is read as text, and may pass through a pipe.
        launcher.set("TERM", "dumb");
        launcher.set("NO_COLOR", "1");
        launcher.set("PYTHONUNBUFFERED", "1");
        Ok(launcher)
    }

    async fn region(&self, cluster: &Cluster) -> anyhow::Result<String> {
        let request = json!({"StreamName": self.stream.as_str()});
        let response =
            reading::call(&cluster.nodes[0].port, "DescribeStreamSummary", request).await?;
        let arn = response.body()["StreamDescriptionSummary"]["StreamARN"].as_str();
        let region = arn.and_then(|arn| arn.split(':').nth(3));
        Ok(region.context("the stream has no ARN")?.to_owned())
    }

    /// Lets the user of the programs write their lines and checkpoints. The directory stays root's,
    /// so that they cannot replace the files that the trial writes.
    pub(super) fn lend(&self, histories: &[PathBuf]) -> anyhow::Result<()> {
        let Some(User { uid, gid, .. }) = self.user else { return Ok(()) };
        for path in histories.iter().chain([&self.dir.join("state")]) {
            lchown(path, Some(uid), Some(gid))?;
        }
        lchown(&self.dir, None, Some(gid))?;
        Ok(fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o710))?)
    }

    /// As root, gives all of the files to the owner of the directory around them.
    pub(super) fn hand_over(&self) {
        let around = self.dir.with_file_name(".").metadata();
        let is_root = rustix::process::geteuid().is_root();
        if is_root && let Ok(around) = around {
            give_all(&self.dir, &around);
        }
    }
}

/// Root can read the files in any case.
fn give_all(path: &Path, like: &fs::Metadata) {
    if path.symlink_metadata().is_ok_and(|file| file.is_dir()) {
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            give_all(&entry.path(), like);
        }
    }
    let _ = lchown(path, Some(like.uid()), Some(like.gid()));
}
