//! How `object_store` reaches S3, for the archive and for deliveries: credentials, timeouts,
//! retries and kinds of failure.
//!
//! Invariants: the library always gets our source of credentials, because it would otherwise ask
//! the instance metadata service. Only the status 412 proves that an object exists; the library
//! takes a 409 as proof too.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, header};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, CredentialProvider, RetryConfig};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::credentials::{Key, Source};
use crate::{FetchError, Limits, Web};

/// How long a request may make no progress, by default.
pub const STALL_TIME: Duration = Duration::from_secs(60);

/// The settings that all buckets share.
pub fn builder(transport: Transport) -> AmazonS3Builder {
    AmazonS3Builder::new()
        .with_credentials(Arc::new(transport.clone()))
        // The callers repeat their work for as long as it takes, and report each failure.
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_http_connector(transport)
}

/// A failed request. It passes through the library, whose own errors hide the status.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// What it means.
    pub kind: Kind,
    /// The status of S3's response, if there was one.
    pub status: Option<u16>,
    /// The error code in that response, or nothing.
    pub code: String,
    text: String,
}

/// What a failure means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A repeat may succeed. A write may have taken effect.
    Transient,
    /// The request fails until an operator acts.
    Refused,
    /// Nothing was sent, because there is no key to sign with.
    NoCredentials {
        /// Whether a repeat may succeed.
        is_transient: bool,
    },
    /// The store does not implement `If-None-Match`.
    NoConditions,
    /// The object exists.
    Exists,
    /// The bucket exists, but the object does not.
    Missing,
    /// The object ends before the range.
    TooShort,
    /// The object's storage class does not allow reads.
    Offline,
}

impl Failure {
    fn unanswered(error: impl ToString) -> Failure {
        Failure {
            kind: Kind::Transient,
            status: None,
            code: String::new(),
            text: error.to_string(),
        }
    }

    /// Also tells `source` if its key was refused, so that a repeat has a new session.
    fn of_response(response: &Response<Bytes>, source: &Source) -> Failure {
        let status = response.status();
        let body = response.body();
        let body = String::from_utf8_lossy(&body[..body.len().min(4096)]);
        let words = body.to_lowercase().replace([' ', '-'], "");
        let says = |signs: &[&str]| signs.iter().any(|sign| words.contains(sign));
        let element = |name| crate::xml::element(&body, name);
        let code = element("Code").unwrap_or_default();

        let kind = match (status.as_u16(), code.as_str()) {
            (412, _) => Kind::Exists,
            (416, _) => Kind::TooShort,
            (404, _) if !body.contains("NoSuchBucket") => Kind::Missing,
            (_, "InvalidObjectState") => Kind::Offline,
            (_, "RequestTimeout" | "IncompleteBody" | "BadDigest") => Kind::Transient,
            (_, "ExpiredToken" | "InvalidToken" | "InvalidAccessKeyId") if source.refused() => {
                Kind::Transient
            }
            (501, _) => Kind::NoConditions,
            (400, _)
                if says(&["ifnonematch", "notimplemented", "conditional", "unsupportedheader"]) =>
            {
                Kind::NoConditions
            }
            (300..=405, _) => Kind::Refused,
            _ => Kind::Transient,
        };

        // The other elements can quote the session token.
        let told = Vec::from_iter(["Code", "Message"].into_iter().filter_map(element));
        let told = if told.is_empty() { vec![body.trim().to_owned()] } else { told };
        let note = if status.is_redirection() { " (redirects are not followed)" } else { "" };
        let text = format!("the server returned {status}{note}, {}", told.join(", "));
        let text = text.trim_end_matches(", ").chars().filter(|it| !it.is_control()).take(400);
        Failure { kind, status: Some(status.as_u16()), code, text: text.collect() }
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        let own =
            anyhow::Chain::new(&error).find_map(|cause| cause.downcast_ref::<Failure>()).cloned();
        own.unwrap_or_else(|| Failure::unanswered(error))
    }
}

/// Sends the library's requests with our authorities, proxy and limits. Clones share their
/// connections.
#[derive(Clone)]
pub struct Transport {
    source: Source,
    pooled: Web,
    fresh: Web,
    limits: Limits,
}

impl Transport {
    /// Each request asks `source` for its key, and may make no progress for `stall_time`.
    pub fn new(
        source: Source,
        web: Web,
        stall_time: Duration,
        response_bytes_max: usize,
    ) -> Transport {
        let limits = Limits::while_moving(stall_time, response_bytes_max);
        Transport { source, pooled: web.clone().pooled(), fresh: web, limits }
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let (mut parts, body) = request.into_parts();
        let body = body.collect().await.map_err(Failure::unanswered)?.to_bytes();
        if parts.method == Method::PUT {
            // Object Lock requires a checksum, and some stores refuse the newer kinds that the
            // library offers.
            let body = body.clone();
            let sum = spawn_blocking(move || BASE64_STANDARD.encode(Md5::digest(body))).await;
            let sum = sum.map_err(Failure::unanswered)?.parse().map_err(Failure::unanswered)?;
            parts.headers.insert("content-md5", sum);
        }
        let mut response = self.fetch(parts, body).await.map_err(Failure::unanswered)?;
        if !response.status().is_success() {
            return Err(Failure::of_response(&response, &self.source));
        }
        // The library requires this header, which some proxies remove.
        response.headers_mut().entry(header::ETAG).or_insert(HeaderValue::from_static("\"\""));
        Ok(response.map(Into::into))
    }

    /// A server may close an idle connection just as we use it, so a request that breaks at once is
    /// repeated on a new one. So is a read that stalls briefly, because readers wait for it.
    async fn fetch(&self, parts: Parts, body: Bytes) -> Result<Response<Bytes>, FetchError> {
        let begun = Instant::now();
        let is_read = parts.method == Method::GET;
        let first = Limits { time: self.limits.time / if is_read { 6 } else { 1 }, ..self.limits };
        match self.pooled.fetch(parts.clone(), body.clone(), first).await {
            Err(error @ FetchError::Interrupted(..))
                if is_read || begun.elapsed() < self.limits.time / 12 =>
            {
                let response = self.fresh.fetch(parts, body, self.limits).await?;
                // The first attempt may have created the object, so it is not known to have existed
                // before.
                if response.status() == 412 { Err(error) } else { Ok(response) }
            }
            result => result,
        }
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.send(request).await.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Transport {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let Key { credentials, token, .. } = self.source.key().await.map_err(|error| {
            let kind = Kind::NoCredentials { is_transient: error.is_passing };
            let failure = Failure { kind, ..Failure::unanswered(error) };
            object_store::Error::Generic { store: "S3", source: failure.into() }
        })?;
        let key_id = credentials.access_key_id;
        let secret_key = credentials.secret_access_key;
        Ok(Arc::new(AwsCredential { key_id, secret_key, token }))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}
