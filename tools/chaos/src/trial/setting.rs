//! The files of a trial, and the variables that its programs get.
//!
//! Invariant: a program gets no key and no endpoint from the user's environment, so by default its
//! AWS SDK cannot reach AWS.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::json;
use tristream_client::domain::StreamName;

use crate::cluster::Cluster;
use crate::load::reading;
use crate::setup::{hand_over, report_dir};

pub(super) type Variables = Vec<(&'static str, OsString)>;

/// The key on an open cluster, which takes any.
const ANY_KEY: &str = "test";

pub(super) struct Setting {
    pub(super) stream: StreamName,
    pub(super) dir: PathBuf,
}

impl Setting {
    /// Creates the directory of the trial with this name. It is private, because its files have the
    /// data of records.
    pub(super) fn new(name: &str, stream: StreamName) -> anyhow::Result<Setting> {
        let dir = report_dir()?.join(name);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir.join("state"));
        created.with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Setting { stream, dir })
    }

    pub(super) fn history(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.jsonl"))
    }

    pub(super) fn faults(&self) -> PathBuf {
        self.history("faults")
    }

    /// What all programs are told.
    pub(super) async fn variables(&self, cluster: &Cluster) -> anyhow::Result<Variables> {
        let url = cluster.endpoint.as_ref().unwrap_or(&cluster.nodes[0].port).url();
        let region = self.region(cluster).await?;
        let key = cluster.client.access().map(|access| access.credentials());

        Ok(vec![
            ("TRISTREAM_STREAM", self.stream.to_string().into()),
            ("TRISTREAM_STATE", std::path::absolute(self.dir.join("state"))?.into()),
            ("AWS_ENDPOINT_URL", url.clone().into()),
            ("AWS_ENDPOINT_URL_KINESIS", url.into()),
            ("AWS_REGION", region.clone().into()),
            ("AWS_DEFAULT_REGION", region.into()),
            ("AWS_ACCESS_KEY_ID", key.map_or(ANY_KEY, |key| &key.access_key_id).into()),
            ("AWS_SECRET_ACCESS_KEY", key.map_or(ANY_KEY, |key| &key.secret_access_key).into()),
            ("AWS_EC2_METADATA_DISABLED", "true".into()),
        ])
    }

    async fn region(&self, cluster: &Cluster) -> anyhow::Result<String> {
        let request = json!({"StreamName": self.stream.as_str()});
        let response =
            reading::call(&cluster.nodes[0].port, "DescribeStreamSummary", request).await?;
        let arn = response.body()["StreamDescriptionSummary"]["StreamARN"].as_str();
        let region = arn.and_then(|arn| arn.split(':').nth(3));
        Ok(region.context("the stream has no ARN")?.to_owned())
    }

    /// Gives all of the files to the owner of the directory around them.
    pub(super) fn hand_over(&self) {
        hand_over_all(&self.dir);
    }
}

fn hand_over_all(path: &Path) {
    hand_over(path);
    if path.symlink_metadata().is_ok_and(|file| file.is_dir()) {
        // The files are readable in any case.
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            hand_over_all(&entry.path());
        }
    }
}
