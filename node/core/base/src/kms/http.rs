//! Calls KMS over HTTP/1.1, with one connection for each call, because calls are rare.
//!
//! Invariant: it connects only to the configured endpoint and to the STS of a role, and follows no
//! redirect. Must not cache a data key.

use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use serde_json::{Value, json};
use tristream_http::credentials::{Environment, Source, Sts};
use tristream_http::{Limits, Web};

use super::{KeyError, Kms};
use crate::world::World;

/// Shorter than a put waits for one attempt, so that the producer learns the reason.
const CALL_TIME: Duration = Duration::from_secs(2);
/// AWS's longest ciphertext has 6 KiB.
const RESPONSE_BYTES_MAX: usize = 16 << 10;
const REASON_CHARS_MAX: usize = 500;

pub(super) struct Client {
    url: String,
    web: Web,
    credentials: Source,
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
        let (_, is_tls) = super::parse_endpoint(endpoint).map_err(|why| anyhow!(why))?;
        let named = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        let region = named.unwrap_or_else(|| region.to_owned());
        let web = if is_tls { trusting(variable("AWS_CA_BUNDLE"))? } else { Web::default() };
        let aws = Environment::new(&|name| variable(name).map(Into::into));
        let sts = Sts::beside(&aws, Some(endpoint), &region, web.clone());
        let credentials = Source::of(aws, sts).context(
            "kms_endpoint needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a profile",
        )?;
        Ok(Client { url: endpoint.to_owned(), web, credentials, region, world })
    }

    /// Calls an operation, and returns the blob `member` of its response.
    async fn call(&self, operation: &str, input: Value, member: &str) -> Result<Vec<u8>, KeyError> {
        let failed = |why: &str| KeyError::Unavailable(format!("KMS {operation} failed: {why}"));
        let response = self.exchange(operation, input.to_string()).await;
        let (status, body) = response.map_err(|error| failed(&format!("{error:#}")))?;
        let output: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !status.is_success() {
            let kind = output["__type"].as_str().unwrap_or_default();
            if ["ExpiredToken", "UnrecognizedClient"].iter().any(|it| kind.contains(it)) {
                self.credentials.refused();
            }
            return Err(refusal(status, &output).unwrap_or_else(|| failed(&status.to_string())));
        }
        let blob = output[member].as_str().and_then(|text| STANDARD.decode(text).ok());
        blob.filter(|blob| !blob.is_empty()).ok_or_else(|| failed(&format!("it sent no {member}")))
    }

    async fn exchange(&self, operation: &str, body: String) -> anyhow::Result<(StatusCode, Bytes)> {
        let key = self.credentials.key().await?;
        let head = Request::post(&self.url)
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{operation}"));
        let scope = (self.region.as_str(), "kms");
        let now = self.world.clock.now();
        let parts = key.sign(scope, head, body.as_bytes(), now)?;
        let limits = Limits::new(CALL_TIME, RESPONSE_BYTES_MAX);
        let response = self.web.fetch(parts, body.into(), limits).await?;
        Ok((response.status(), response.into_body()))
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

/// As in the AWS SDKs, `bundle` replaces the authorities of the system.
fn trusting(bundle: Option<String>) -> anyhow::Result<Web> {
    if let Some(path) = bundle {
        return Web::trusting(&path);
    }
    tristream_http::tls().context("kms_endpoint needs trusted certificates")?;
    Ok(Web::default())
}

/// KMS's error as Kinesis names it. `None` if KMS itself has failed, or something else has
/// responded.
fn refusal(status: StatusCode, output: &Value) -> Option<KeyError> {
    if !status.is_client_error() {
        return None;
    }

    let kind = output["__type"].as_str()?;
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
