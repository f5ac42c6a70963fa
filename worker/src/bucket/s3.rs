//! Writes objects to S3 with `object_store`.
//!
//! Invariant: only the status 412 or a successful HEAD proves that an object exists.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use futures::FutureExt;
use http::HeaderMap;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{Attribute, ClientOptions, ObjectStore, ObjectStoreExt, PutMode, PutOptions};
use tristream_http::s3::{self, Failure, Kind, STALL_TIME, Transport};
use tristream_http::transfer::Window;
use tristream_jobs::catalog::parse_url;

use crate::firehose::compute;
use crate::progress::Trouble;
use crate::settings::BucketEntry;

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Parts of the codes with which stores refuse to write a key that they would look up.
const OF_THE_KEY: [&str; 4] =
    ["KeyTooLong", "InvalidObjectName", "ParentIsObject", "ExistsAsDirectory"];

/// A bucket of an S3 server.
#[derive(Clone)]
pub(crate) struct S3 {
    store: AmazonS3,
    builder: Arc<AmazonS3Builder>,
    storage_class: Option<&'static str>,
    /// Whether the server has refused `If-None-Match`.
    lacks_conditions: Arc<AtomicBool>,
    uploads: Arc<Window>,
}

impl S3 {
    /// Checks the settings. It does not connect yet.
    pub(crate) fn new(name: &str, endpoint: &str, entry: &BucketEntry) -> anyhow::Result<S3> {
        let url = parse_url(endpoint).map_err(|why| anyhow!("endpoint {why}"))?;
        let source = entry.source(endpoint)?;
        let mut endpoint = endpoint.trim_end_matches('/').to_owned();
        let host = url.host().unwrap_or_default();
        if entry.virtual_host {
            let is_name = !host.starts_with('[') && host.parse::<std::net::IpAddr>().is_err();
            ensure!(is_name, "virtual_host needs an endpoint with a host name");
            endpoint = endpoint.replacen("://", &format!("://{name}."), 1);
        }
        let region = entry.region.as_deref().unwrap_or("us-east-1");
        let is_plain = region.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(is_plain, "region has a space or a special character");
        let web = entry.proxy.clone().unwrap_or_default().0;
        let transport = Transport::new(source, web, STALL_TIME, RESPONSE_BYTES_MAX);
        let builder = s3::builder(transport)
            .with_bucket_name(name)
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(entry.virtual_host)
            .with_region(region)
            .with_client_options(client_options());
        Ok(S3 {
            store: builder.clone().build()?,
            builder: builder.into(),
            storage_class: None,
            lacks_conditions: Arc::default(),
            uploads: Arc::default(),
        })
    }

    /// The same bucket, whose server checks its owner and gives new objects this class. A KMS key
    /// is set afterward.
    pub(super) fn with_owner_and_class(
        self,
        owner: &str,
        storage_class: Option<&'static str>,
    ) -> Result<S3, Trouble> {
        let build = || {
            let mut headers = HeaderMap::new();
            headers.insert("x-amz-expected-bucket-owner", owner.parse()?);
            let options = client_options().with_default_headers(headers);
            let builder = AmazonS3Builder::clone(&self.builder).with_client_options(options);
            anyhow::Ok((builder.clone().build()?, Arc::new(builder)))
        };
        let (store, builder) =
            build().map_err(|error| Trouble::new("Worker.Unsupported", error))?;
        Ok(S3 { store, builder, storage_class, ..self })
    }

    /// The same bucket, whose server encrypts new objects with this KMS key.
    pub(super) fn with_kms_key(self, arn: &str) -> Result<S3, Trouble> {
        let store = AmazonS3Builder::clone(&self.builder).with_sse_kms_encryption(arn).build();
        Ok(S3 { store: store.map_err(|error| Trouble::new("Worker.Unsupported", error))?, ..self })
    }

    /// Stores an object, unless its key exists.
    pub(crate) async fn put(&self, key: &str, body: Bytes) -> Result<(), Trouble> {
        let path = Path::parse(key).map_err(|error| Trouble::new("S3.InvalidKey", error))?;
        if !self.lacks_conditions.load(Ordering::Relaxed) {
            match self.upload(&path, body.clone(), PutMode::Create).await {
                Ok(()) | Err(Failure { kind: Kind::Exists, .. }) => return Ok(()),
                Err(Failure { kind: Kind::NoConditions, .. }) => {
                    self.lacks_conditions.store(true, Ordering::Relaxed)
                }
                Err(failure) => return Err(trouble(failure)),
            }
        }
        let written = match self.store.head(&path).await.map_err(Failure::from) {
            // With a key that may only write, a repeated batch replaces its own object.
            Err(Failure { status: Some(403 | 404 | 405 | 501), .. }) => {
                self.upload(&path, body, PutMode::Overwrite).await
            }
            found => found.map(drop),
        };
        written.map_err(trouble)
    }

    /// Whether the put of `key` has failed with `trouble` because of the way in which it differs
    /// from `plain`.
    pub(super) async fn refuses(&self, key: &str, plain: &str, trouble: &Trouble) -> bool {
        if trouble.code != "S3.Refused" {
            return trouble.code == "S3.InvalidKey" && Path::parse(plain).is_ok();
        }
        let before = self.status(plain).await;
        if !matches!(before, Some(403 | 404)) {
            return false;
        }
        let own = self.status(key).await.filter(|it| matches!(it, 400 | 403 | 414));
        let is_singled_out = own.is_some()
            && own != before
            && self.status(plain).await == before
            && self.status(key).await == own;
        is_singled_out || trouble.is_of_the_key
    }

    /// The status of a HEAD request that fails.
    async fn status(&self, key: &str) -> Option<u16> {
        Failure::from(self.store.head(&Path::parse(key).ok()?).await.err()?).status
    }

    async fn upload(&self, path: &Path, body: Bytes, mode: PutMode) -> Result<(), Failure> {
        let store = self.store.clone();
        let path = path.clone();
        let bytes = body.len();
        let mut options = PutOptions::from(mode);
        if let Some(class) = self.storage_class {
            options.attributes.insert(Attribute::StorageClass, class.into());
        }
        let mut put = async move { store.put_opts(&path, body.into(), options).await }.boxed();
        // The first poll hashes the body, which takes too long for a thread of the runtime.
        let upload = async {
            let result = match compute(move || ((&mut put).now_or_never(), put)).await {
                (Some(result), _) => result,
                (None, put) => put.await,
            };
            result.map(drop).map_err(Failure::from)
        };
        self.uploads.run(bytes, STALL_TIME, upload, Result::is_ok).await
    }
}

fn client_options() -> ClientOptions {
    ClientOptions::new().with_default_content_type("application/octet-stream")
}

fn trouble(failure: Failure) -> Trouble {
    let code = match (failure.kind, failure.status) {
        (Kind::NoCredentials { .. }, _) => "S3.NoCredentials",
        (_, None) => "S3.Unreachable",
        (_, Some(413)) => {
            let advice = "raise the size limit of the server or its proxy; the records wait";
            return Trouble::new("S3.Refused", format!("{advice}: {failure}"));
        }
        (_, Some(_)) => "S3.Refused",
    };
    let is_of_the_key = OF_THE_KEY.iter().any(|it| failure.code.contains(it));
    Trouble { is_of_the_key, ..Trouble::new(code, failure) }
}
