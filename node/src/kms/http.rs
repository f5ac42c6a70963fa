//! Calls KMS over HTTP/1.1, with one connection for each call, because calls are rare.
//!
//! Invariant: it connects only to the configured endpoint, follows no redirect, and takes credentials only from
//! environment variables. Must not cache anything.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::uri::Authority;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tristream_proto::sigv4::{self, Credentials};

use super::{KeyError, Kms};
use crate::net::{self, Stream};
use crate::world::World;

/// Shorter than a put waits for one attempt, so that the producer learns the reason.
const CALL_TIME: Duration = Duration::from_secs(2);
/// AWS's longest ciphertext has 6 KiB.
const RESPONSE_BYTES_MAX: usize = 16 << 10;
const REASON_CHARS_MAX: usize = 500;
/// Where Debian, Red Hat and Alpine or macOS keep the trusted authorities.
const CA_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

pub(super) struct Client {
    authority: Authority,
    tls: Option<TlsConnector>,
    credentials: Credentials,
    session_token: Option<HeaderValue>,
    region: String,
    world: World,
}

impl Client {
    /// `variable` reads the environment. `region` applies if that names none.
    pub(super) fn new(
        endpoint: &str,
        region: &str,
        world: World,
        variable: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Client> {
        let (authority, is_tls) = super::parse_endpoint(endpoint).map_err(|why| anyhow!(why))?;
        let required = |name| {
            variable(name).with_context(|| format!("kms_endpoint needs the variable {name}"))
        };
        let credentials = Credentials {
            access_key_id: required("AWS_ACCESS_KEY_ID")?,
            secret_access_key: required("AWS_SECRET_ACCESS_KEY")?,
        };
        let session_token = variable("AWS_SESSION_TOKEN").map(HeaderValue::try_from).transpose();
        let session_token = session_token.context("AWS_SESSION_TOKEN is not valid")?;
        let named = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        let region = named.unwrap_or_else(|| region.to_owned());
        let tls = is_tls.then(|| connector(variable("AWS_CA_BUNDLE"))).transpose()?;
        Ok(Client { authority, tls, credentials, session_token, region, world })
    }

    /// Calls an operation, and returns the blob `member` of its response.
    async fn call(&self, operation: &str, input: Value, member: &str) -> Result<Vec<u8>, KeyError> {
        let failed = |why: &str| KeyError::Unavailable(format!("KMS {operation} failed: {why}"));
        let response = timeout(CALL_TIME, self.exchange(operation, input.to_string())).await;
        let response = response.map_err(|_| failed("timed out"))?;
        let (status, body) = response.map_err(|error| failed(&format!("{error:#}")))?;
        let output: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !status.is_success() {
            return Err(refusal(status, &output).unwrap_or_else(|| failed(&status.to_string())));
        }
        let blob = output[member].as_str().and_then(|text| STANDARD.decode(text).ok());
        blob.filter(|blob| !blob.is_empty()).ok_or_else(|| failed(&format!("it sent no {member}")))
    }

    async fn exchange(&self, operation: &str, body: String) -> anyhow::Result<(StatusCode, Bytes)> {
        let request = Request::post("/")
            .header("host", self.authority.as_str())
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{operation}"));
        let (mut parts, ()) = request.body(())?.into_parts();
        if let Some(token) = &self.session_token {
            parts.headers.insert("x-amz-security-token", token.clone());
        }
        let (payload, now) = (sigv4::payload_hash(body.as_bytes()), self.world.clock.now());
        sigv4::sign(&mut parts, &payload, &self.credentials, (&self.region, "kms"), now)?;
        let stream = TokioIo::new(self.connect().await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        let exchange = async move {
            let request = Request::from_parts(parts, Full::new(Bytes::from(body)));
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
            Ok((head.status, body.map_err(|error| anyhow!(error))?.to_bytes()))
        };
        // The exchange reports the connection's errors.
        let drive = async {
            let _ = connection.await;
            std::future::pending().await
        };
        tokio::select! {
            response = exchange => response,
            never = drive => never,
        }
    }

    async fn connect(&self) -> anyhow::Result<Stream> {
        let host = self.authority.host();
        let port = self.authority.port_u16().unwrap_or(if self.tls.is_some() { 443 } else { 80 });
        let stream = self.world.net.connect(&format!("{host}:{port}")).await?;
        let Some(tls) = &self.tls else { return Ok(stream) };
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
        Ok(Stream::new(tls.connect(name, stream).await?))
    }
}

impl Kms for Client {
    fn generate<'a>(
        &'a self,
        key_id: &'a str,
        stream: &'a str,
    ) -> BoxFuture<'a, Result<Vec<u8>, KeyError>> {
        let input =
            json!({"KeyId": key_id, "KeySpec": "AES_256", "EncryptionContext": context(stream)});
        Box::pin(self.call("GenerateDataKey", input, "CiphertextBlob"))
    }

    fn decrypt<'a>(
        &'a self,
        ciphertext: &'a [u8],
        stream: &'a str,
    ) -> BoxFuture<'a, Result<Vec<u8>, KeyError>> {
        let blob = STANDARD.encode(ciphertext);
        let input = json!({"CiphertextBlob": blob, "EncryptionContext": context(stream)});
        Box::pin(self.call("Decrypt", input, "Plaintext"))
    }
}

fn context(stream: &str) -> Value {
    json!({"tristream:stream": stream})
}

fn connector(bundle: Option<String>) -> anyhow::Result<TlsConnector> {
    let system = CA_BUNDLES.into_iter().find(|path| std::fs::exists(path).unwrap_or(false));
    let path = bundle.as_deref().or(system);
    let path = path.context("kms_endpoint needs trusted certificates: set AWS_CA_BUNDLE")?;
    let file = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(net::certificates(&file).unwrap_or_default());
    ensure!(!roots.is_empty(), "{path} holds no certificate in PEM format");
    let config = ClientConfig::builder_with_provider(net::provider());
    let config = config.with_safe_default_protocol_versions()?.with_root_certificates(roots);
    Ok(TlsConnector::from(Arc::new(config.with_no_client_auth())))
}

/// KMS's error as Kinesis names it. `None` if KMS itself has failed, or something else has responded.
fn refusal(status: StatusCode, output: &Value) -> Option<KeyError> {
    let kind = output["__type"].as_str().filter(|_| status.is_client_error())?;
    let kind = kind.rsplit('#').next().unwrap_or(kind);
    let name = match kind {
        "NotFoundException" | "InvalidArnException" => "KMSNotFoundException",
        "DisabledException" => "KMSDisabledException",
        "ThrottlingException" | "LimitExceededException" => "KMSThrottlingException",
        "OptInRequired" | "SubscriptionRequiredException" => "KMSOptInRequired",
        "AccessDeniedException"
        | "UnrecognizedClientException"
        | "InvalidSignatureException"
        | "IncompleteSignatureException"
        | "ExpiredTokenException" => "KMSAccessDeniedException",
        _ => "KMSInvalidStateException",
    };
    let message = output["message"].as_str().or(output["Message"].as_str()).unwrap_or(kind);
    let reason: String = message.chars().take(REASON_CHARS_MAX).collect();
    Some(KeyError::Refused(format!("{name}: {reason}")))
}

#[cfg(test)]
mod tests;
