//! Writes objects to S3 with `object_store`.
//!
//! Invariants: the library always gets a complete source of credentials, because it would otherwise ask the instance
//! metadata service. Only the status 412 or a successful HEAD proves that an object exists; the library takes a 409 as proof too.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::ETAG;
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider,
};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::{
    Attribute, ClientOptions, ObjectStore, ObjectStoreExt, PutMode, PutOptions, RetryConfig,
};
use tristream_cli::credentials;
use tristream_client::Credentials;
use tristream_http::{Limits, Web};
use tristream_jobs::catalog::parse_url;

use crate::firehose::compute;
use crate::progress::Trouble;
use crate::settings::{BucketEntry, CredentialSource};

const LIMITS: Limits = Limits::new(Duration::from_secs(600), 1 << 20);

/// A bucket of an S3 server.
#[derive(Clone)]
pub(crate) struct S3 {
    store: AmazonS3,
    builder: Arc<AmazonS3Builder>,
    storage_class: Option<&'static str>,
    /// Whether the server has refused `If-None-Match`.
    lacks_conditions: Arc<AtomicBool>,
}

impl S3 {
    /// Checks the settings. It does not connect yet.
    pub(crate) fn new(name: &str, endpoint: &str, entry: &BucketEntry) -> anyhow::Result<S3> {
        let url = parse_url(endpoint).map_err(|why| anyhow!("endpoint {why}"))?;
        let (mut endpoint, host) =
            (endpoint.trim_end_matches('/').to_owned(), url.host().unwrap_or_default());
        if entry.virtual_host {
            let is_name = !host.starts_with('[') && host.parse::<std::net::IpAddr>().is_err();
            ensure!(is_name, "virtual_host needs an endpoint with a host name");
            endpoint = endpoint.replacen("://", &format!("://{name}."), 1);
        }
        let region = entry.region.as_deref().unwrap_or("us-east-1");
        let builder = AmazonS3Builder::new()
            .with_bucket_name(name)
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(entry.virtual_host)
            .with_region(header("region", region)?)
            .with_client_options(client_options())
            // The job retries, and reports each error.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(Transport(entry.proxy.clone().unwrap_or_default().0));
        let builder = with_credentials(builder, entry)?;
        Ok(S3 {
            store: builder.clone().build()?,
            builder: builder.into(),
            storage_class: None,
            lacks_conditions: Arc::default(),
        })
    }

    /// The same bucket, whose server checks its owner and gives new objects this class. A KMS key is set afterward.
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

    /// The source of its access key, which renews a temporary one.
    pub(crate) fn credentials(&self) -> AwsCredentialProvider {
        self.store.credentials().clone()
    }

    /// Stores an object, unless its key exists.
    pub(crate) async fn put(&self, key: &str, body: Bytes) -> Result<(), Trouble> {
        let path = Path::parse(key).map_err(|error| Trouble::new("S3.InvalidKey", error))?;
        if !self.lacks_conditions.load(Ordering::Relaxed) {
            match self.upload(&path, body.clone(), PutMode::Create).await {
                Ok(()) | Err(Failure { status: Some(412), .. }) => return Ok(()),
                Err(failure) if failure.is_about_condition() => {
                    self.lacks_conditions.store(true, Ordering::Relaxed)
                }
                Err(failure) => return Err(failure.trouble),
            }
        }
        let written = match self.store.head(&path).await.map_err(Failure::from) {
            // With a key that may only write, a repeated batch replaces its own object.
            Err(Failure { status: Some(403 | 404 | 405 | 501), .. }) => {
                self.upload(&path, body, PutMode::Overwrite).await
            }
            found => found.map(drop),
        };
        written.map_err(|failure| failure.trouble)
    }

    async fn upload(&self, path: &Path, body: Bytes, mode: PutMode) -> Result<(), Failure> {
        let (store, path) = (self.store.clone(), path.clone());
        let mut options = PutOptions::from(mode);
        if let Some(class) = self.storage_class {
            options.attributes.insert(Attribute::StorageClass, class.into());
        }
        let mut put = async move { store.put_opts(&path, body.into(), options).await }.boxed();
        // The first poll hashes the body, which takes too long for a thread of the runtime.
        let result = match compute(move || ((&mut put).now_or_never(), put)).await {
            (Some(result), _) => result,
            (None, put) => put.await,
        };
        result.map(drop).map_err(Failure::from)
    }
}

fn client_options() -> ClientOptions {
    ClientOptions::new().with_default_content_type("application/octet-stream")
}

fn with_credentials(
    builder: AmazonS3Builder,
    entry: &BucketEntry,
) -> anyhow::Result<AmazonS3Builder> {
    let given =
        (entry.access_key_id.clone(), entry.secret_access_key.clone(), entry.session_token.clone());
    let (key, token) = match (entry.credentials, given) {
        (None, (Some(access_key_id), Some(secret_access_key), token)) => {
            (Credentials { access_key_id, secret_access_key }, token)
        }
        (Some(CredentialSource::Environment), (None, None, None)) => {
            credentials::session(|name| std::env::var_os(name))
                .context("the environment has no access key")?
        }
        (Some(CredentialSource::WebIdentity), (None, None, None)) => {
            return with_web_identity(builder);
        }
        _ => bail!("set either access_key_id and secret_access_key, or credentials"),
    };
    let builder = builder
        .with_access_key_id(header("the access key", &key.access_key_id)?)
        .with_secret_access_key(key.secret_access_key);
    Ok(match token {
        Some(token) => builder.with_token(header("the session token", &token)?),
        None => builder,
    })
}

fn with_web_identity(mut builder: AmazonS3Builder) -> anyhow::Result<AmazonS3Builder> {
    for (key, name, is_required) in [
        (Key::WebIdentityTokenFile, "AWS_WEB_IDENTITY_TOKEN_FILE", true),
        (Key::RoleArn, "AWS_ROLE_ARN", true),
        (Key::RoleSessionName, "AWS_ROLE_SESSION_NAME", false),
        (Key::StsEndpoint, "AWS_ENDPOINT_URL_STS", false),
    ] {
        match std::env::var(name).ok().filter(|value| !value.is_empty()) {
            Some(value) => builder = builder.with_config(key, value),
            None => ensure!(!is_required, "web-identity needs the variable {name}"),
        }
    }
    Ok(builder)
}

fn header<'a>(what: &str, text: &'a str) -> anyhow::Result<&'a str> {
    ensure!(
        text.bytes().all(|byte| byte.is_ascii_graphic()),
        "{what} has a space or a special character"
    );
    Ok(text)
}

/// A failed request. It passes through the library, whose own errors hide the status.
#[derive(Clone, Debug)]
struct Failure {
    /// The status of S3's response.
    status: Option<u16>,
    trouble: Trouble,
}

impl Failure {
    fn is_about_condition(&self) -> bool {
        let text = self.trouble.message.to_lowercase().replace([' ', '-'], "");
        let signs = ["ifnonematch", "notimplemented", "conditional", "unsupportedheader"];
        self.status == Some(501)
            || (self.status == Some(400) && signs.iter().any(|sign| text.contains(sign)))
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Failure {
        let own =
            anyhow::Chain::new(&error).find_map(|cause| cause.downcast_ref::<Failure>()).cloned();
        own.unwrap_or_else(|| Failure {
            status: None,
            trouble: Trouble::new("S3.Unreachable", error),
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.trouble.message)
    }
}

impl Error for Failure {}

/// Sends the library's requests with our authorities, proxy and limits.
#[derive(Clone)]
struct Transport(Web);

impl Transport {
    async fn send(
        &self,
        request: HttpRequest,
    ) -> Result<HttpResponse, Box<dyn Error + Send + Sync>> {
        let (mut parts, body) = request.into_parts();
        let (body, is_sts) = (body.collect().await?.to_bytes(), parts.method == Method::POST);
        if parts.method == Method::PUT {
            // Object Lock requires a checksum, and some stores refuse the newer kinds that the library offers.
            let body = body.clone();
            let sum = compute(move || BASE64_STANDARD.encode(Md5::digest(body))).await;
            parts.headers.insert("content-md5", sum.parse()?);
        }
        let code = |code| if is_sts { "S3.NoCredentials" } else { code };
        let response = self.0.fetch(parts, body, LIMITS).await;
        let mut response = response.map_err(|error| Failure {
            status: None,
            trouble: Trouble::new(code("S3.Unreachable"), error),
        })?;
        if !response.status().is_success() {
            let status = (!is_sts).then_some(response.status().as_u16());
            return Err(Failure {
                status,
                trouble: Trouble::of_response(code("S3.Refused"), &response),
            }
            .into());
        }
        // The library requires this header, which some proxies remove.
        response.headers_mut().entry(ETAG).or_insert(HeaderValue::from_static("\"\""));
        Ok(response.map(Into::into))
    }
}

impl HttpService for Transport {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            self.send(request)
                .await
                .map_err(|error| HttpError::new_boxed(HttpErrorKind::Unknown, error))
        })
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
