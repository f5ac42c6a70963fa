//! A store in S3, through `object_store`.
//!
//! Invariants: the library always gets a complete source of credentials, because it would otherwise ask the instance metadata
//! service. Only the status 412 proves that an object exists; the library takes a 409 as proof too.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{HeaderValue, Method, Uri, header};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use tristream_http::{Limits, Web};

use crate::object::damaged;
use crate::{Error, Result, Store, blocking};

/// The archive has a shorter deadline of its own. The size is above that of any restore point.
const LIMITS: Limits = Limits::new(Duration::from_secs(600), 512 << 20);

/// How requests are signed.
#[non_exhaustive]
pub enum Credentials {
    /// An access key's ID and secret, and a session token.
    Key(String, String, Option<String>),
    /// A role's ARN, the file with the token by which it is assumed, and the endpoint of STS.
    WebIdentity(String, String, Option<String>),
}

/// The store.
pub struct S3 {
    store: AmazonS3,
    root: Path,
}

impl S3 {
    /// The store at `location`, which is `BUCKET` or `BUCKET/PREFIX`. Without an `endpoint` it is in AWS. It does not
    /// connect yet.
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
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(region)
            .with_virtual_hosted_style_request(endpoint.is_none() && !bucket.contains('.'))
            // `Content-MD5` protects the body.
            .with_unsigned_payload(true)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(Transport);
        if let Some(endpoint) = endpoint {
            let is_http = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
            let is_plain =
                endpoint.parse().is_ok_and(is_http) && !endpoint.contains(['@', '?', '#']);
            ensure!(is_plain, "the endpoint must have the form http://HOST:PORT or https://HOST");
            builder = builder.with_endpoint(endpoint.trim_end_matches('/'));
        }
        let settings = match credentials {
            Credentials::Key(id, secret, token) => {
                let is_plain = token
                    .iter()
                    .chain([&id])
                    .flat_map(|it| it.bytes())
                    .all(|it| it.is_ascii_graphic());
                ensure!(
                    is_plain,
                    "the access key or the session token has a space or a special character"
                );
                [
                    (Key::AccessKeyId, Some(id)),
                    (Key::SecretAccessKey, Some(secret)),
                    (Key::Token, token),
                ]
            }
            Credentials::WebIdentity(role, file, sts) => [
                (Key::RoleArn, Some(role)),
                (Key::WebIdentityTokenFile, Some(file)),
                (Key::StsEndpoint, sts),
            ],
        };
        for (key, value) in settings {
            builder =
                value.into_iter().fold(builder, |builder, value| builder.with_config(key, value));
        }
        Ok(S3 {
            store: builder.build()?,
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
            Err(Failure { status: 412, .. }) => Ok(false),
            put => put.map(|_| true).map_err(|failure| failure.of("PutObject", key)),
        }
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let (path, options) =
            (self.path(key)?, GetOptions { range: range.map(Into::into), ..Default::default() });
        let read = async { self.store.get_opts(&path, options).await?.bytes().await };
        read.await.map_err(|error| match Failure::from(error) {
            Failure { status: 404, text } if !text.contains("NoSuchBucket") => {
                Error::Missing(key.to_owned())
            }
            Failure { status: 416, .. } => damaged(key, "it is too short"),
            failure => failure.of("GetObject", key),
        })
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>> {
        let listed = self.store.list_with_delimiter(Some(&self.path(dir)?)).await;
        let listed = listed.map_err(|error| Failure::from(error).of("ListObjectsV2", dir))?;
        let paths =
            listed.objects.into_iter().map(|object| object.location).chain(listed.common_prefixes);
        Ok(paths.filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    async fn delete(&self, key: &str) -> Result<()> {
        match self.store.delete(&self.path(key)?).await.map_err(Failure::from) {
            Err(Failure { status: 404, .. }) => Ok(()),
            deleted => deleted.map_err(|failure| failure.of("DeleteObject", key)),
        }
    }
}

/// A failed request. It passes through the library, whose own errors hide the status. That is 0 without a response.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
struct Failure {
    status: u16,
    text: String,
}

impl Failure {
    fn unanswered(error: impl ToString) -> Failure {
        Failure { status: 0, text: error.to_string() }
    }

    fn of(self, operation: &str, key: &str) -> Error {
        let why = format!("{operation} of {key}: {self}");
        match self.status {
            300..=405 | 501 if !self.text.contains("RequestTimeout") => Error::Refused(why),
            _ => Error::Unavailable(why),
        }
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        let own =
            anyhow::Chain::new(&error).find_map(|cause| cause.downcast_ref::<Failure>()).cloned();
        own.unwrap_or_else(|| Failure::unanswered(error))
    }
}

/// Sends the library's requests with our authorities and limits, and without a proxy or redirects.
#[derive(Clone, Copy, Debug)]
struct Transport;

async fn send(request: HttpRequest) -> std::result::Result<HttpResponse, Failure> {
    let (mut parts, body) = request.into_parts();
    let (body, is_sts) = (
        body.collect().await.map_err(Failure::unanswered)?.to_bytes(),
        parts.method == Method::POST,
    );
    if parts.method == Method::PUT {
        let body = body.clone();
        let sum = blocking(move || Ok(BASE64_STANDARD.encode(Md5::digest(body))))
            .await
            .map_err(Failure::unanswered)?;
        parts.headers.insert("content-md5", sum.parse().map_err(Failure::unanswered)?);
    }
    let mut response =
        Web::default().fetch(parts, body, LIMITS).await.map_err(Failure::unanswered)?;
    if !response.status().is_success() {
        let (status, xml) = (response.status(), String::from_utf8_lossy(response.body()));
        let element = |tag| Some(format!(", {}", xml.split_once(tag)?.1.split_once('<')?.0));
        let told = String::from_iter(["<Code>", "<Message>"].into_iter().filter_map(element));
        let told = String::from_iter(told.chars().filter(|it| !it.is_control()).take(300));
        return Err(match is_sts {
            true => Failure {
                status: if status.is_client_error() { 403 } else { 0 },
                text: format!("STS: {status}{told}"),
            },
            false => Failure { status: status.as_u16(), text: format!("{status}{told}") },
        });
    }
    // The library requires this header, which some proxies remove.
    response.headers_mut().entry(header::ETAG).or_insert(HeaderValue::from_static("\"\""));
    Ok(response.map(Into::into))
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport))
    }
}
