//! A store in S3, through `object_store`.
//!
//! Must not know how requests are sent, or what a status means: `tristream_http::s3` decides that.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode};
use tokio::time::timeout;
use tristream_http::Web;
use tristream_http::credentials::{Key, Role, Source, Sts};
use tristream_http::s3::{self, Failure, Kind, STALL_TIME, Transport};

use crate::object::damaged;
use crate::{Error, Result, Store, stalled};

/// This is above the size of any restore point.
const RESPONSE_BYTES_MAX: usize = 512 << 20;
/// Ends a listing whose pages never end.
const LIST_TIME: Duration = Duration::from_secs(600);

/// How requests are signed.
pub enum Credentials {
    /// An access key's ID and secret, and a session token.
    Key(String, String, Option<String>),
    /// A role's ARN, the file with the token by which it is assumed, and the endpoint of STS.
    WebIdentity(String, String, Option<String>),
    /// A source that renews its key.
    Renewing(Source),
}

/// The store.
pub struct S3 {
    store: AmazonS3,
    builder: AmazonS3Builder,
    source: Source,
    root: Path,
}

impl S3 {
    /// The store at `location`, which is `BUCKET` or `BUCKET/PREFIX`. Without an `endpoint` it is
    /// in AWS. It does not connect yet.
    pub fn new(
        location: &str,
        endpoint: Option<&str>,
        region: &str,
        credentials: Credentials,
    ) -> anyhow::Result<S3> {
        let (bucket, root) = location.split_once('/').unwrap_or((location, ""));
        let is_name = |name: &str| {
            name.starts_with(char::is_alphanumeric)
                && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
        };
        ensure!(is_name(bucket), "{bucket:?} is not the name of a bucket");
        ensure!(is_name(region), "{region:?} is not the name of a region");

        let source = match credentials {
            Credentials::Key(id, secret, token) => Source::fixed(Key::new(id, secret, token)?),
            Credentials::WebIdentity(arn, file, sts) => {
                let sts = Sts::at(sts, region, Web::default());
                Source::web_identity(Role { arn, ..Role::default() }, file, sts)
            }
            Credentials::Renewing(source) => source,
        };

        let mut builder = s3::builder(transport(&source, STALL_TIME))
            .with_bucket_name(bucket)
            .with_region(region)
            .with_virtual_hosted_style_request(endpoint.is_none() && !bucket.contains('.'))
            // `Content-MD5` protects the body.
            .with_unsigned_payload(true)
            .with_disable_bulk_delete(true);
        if let Some(endpoint) = endpoint {
            let is_http = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
            let is_plain =
                endpoint.parse().is_ok_and(is_http) && !endpoint.contains(['@', '?', '#']);
            ensure!(is_plain, "the endpoint must have the form http://HOST:PORT or https://HOST");
            builder = builder.with_endpoint(endpoint.trim_end_matches('/'));
        }

        Ok(S3 {
            store: builder.clone().build()?,
            builder,
            source,
            root: Path::parse(root).context("the prefix is invalid")?,
        })
    }

    fn path(&self, key: &str) -> Result<Path> {
        Path::parse(format!("{}/{key}", self.root))
            .map_err(|error| Error::Refused(error.to_string()))
    }
}

#[async_trait::async_trait]
impl Store for S3 {
    async fn create(&self, key: &str, body: Bytes) -> Result<bool> {
        match self
            .store
            .put_opts(&self.path(key)?, body.into(), PutMode::Create.into())
            .await
            .map_err(Failure::from)
        {
            Err(Failure { kind: Kind::Exists, .. }) => Ok(false),
            put => put.map(|_| true).map_err(|failure| failed(&failure, "PutObject", key)),
        }
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let path = self.path(key)?;
        let options = GetOptions { range: range.map(Into::into), ..Default::default() };
        let read = async { self.store.get_opts(&path, options).await?.bytes().await };
        read.await.map_err(|error| match Failure::from(error) {
            Failure { kind: Kind::Missing, .. } => Error::Missing(key.to_owned()),
            Failure { kind: Kind::TooShort, .. } => damaged(key, "it is too short"),
            failure => failed(&failure, "GetObject", key),
        })
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        let path = self.path(dir)?;
        let listed = timeout(LIST_TIME, self.store.list_with_delimiter(Some(&path))).await;
        let listed = listed.map_err(|_| stalled(dir))?;
        let listed = listed.map_err(|error| failed(&error.into(), "ListObjectsV2", dir))?;
        let paths =
            listed.objects.into_iter().map(|object| object.location).chain(listed.common_prefixes);
        Ok(paths.filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    async fn delete(&self, key: &str) -> Result<()> {
        match self.store.delete(&self.path(key)?).await.map_err(Failure::from) {
            Err(Failure { status: Some(404), .. }) => Ok(()),
            deleted => deleted.map_err(|failure| failed(&failure, "DeleteObject", key)),
        }
    }

    fn with_stall_time(&self, time: Duration) -> Option<Arc<dyn Store>> {
        let builder = self.builder.clone().with_http_connector(transport(&self.source, time));
        Some(Arc::new(S3 {
            store: builder.clone().build().ok()?,
            builder,
            source: self.source.clone(),
            root: self.root.clone(),
        }))
    }
}

fn transport(source: &Source, stall_time: Duration) -> Transport {
    Transport::new(source.clone(), Web::default(), stall_time, RESPONSE_BYTES_MAX)
}

fn failed(failure: &Failure, operation: &str, key: &str) -> Error {
    let key = if key.is_empty() { "the archive" } else { key };
    let why = format!("{operation} of {key}: {failure}");
    match failure.kind {
        Kind::Transient | Kind::NoCredentials { is_transient: true } => Error::Unavailable(why),
        Kind::Offline => Error::Offline(why),
        // The credentials file may be renewed a little late.
        _ if failure.code == "ExpiredToken" => Error::Unavailable(why),
        _ => Error::Refused(why),
    }
}
