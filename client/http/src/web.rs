//! Requests to a URL, over HTTP/1.1 with or without TLS: for the destinations of workers, and for the agent.
//!
//! Invariant: it connects only to the host in the URL. It uses no proxy, and returns a redirect like any other response.

use std::sync::{Arc, LazyLock};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::Full;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::{Duration, timeout};
use tokio_rustls::TlsConnector;
use tristream_boxed::boxed;

use super::{Connection, Limits, collect, connect};

const CONNECT_TIME: Duration = Duration::from_secs(10);
/// Where Debian, Red Hat and Alpine or macOS keep the trusted authorities.
const CA_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// Nothing was sent.
    #[error("cannot connect to {0}: {1:#}")]
    Unreachable(String, anyhow::Error),
    /// The server may have received the request.
    #[error("no complete response from {0}: {1:#}")]
    Interrupted(String, anyhow::Error),
}

/// Sends a request, whose URI must be absolute, on a connection of its own.
#[boxed]
pub async fn fetch(
    mut parts: Parts,
    body: Bytes,
    limits: Limits,
) -> Result<Response<Bytes>, FetchError> {
    let host = parts.uri.authority().map(ToString::to_string).unwrap_or_default();
    let opened = timeout(CONNECT_TIME, open(&parts.uri)).await;
    let opened = opened.unwrap_or_else(|_| Err(anyhow!("timed out")));
    let mut connection = opened.map_err(|error| FetchError::Unreachable(host.clone(), error))?;
    let exchange = async {
        parts.headers.insert(HOST, HeaderValue::from_str(&host)?);
        parts.uri = parts.uri.path_and_query().map_or("/", |path| path.as_str()).parse()?;
        let request = Request::from_parts(parts, Full::new(body));
        connection.sender.ready().await?;
        let (head, body) = connection.sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(head, collect(body, limits.body_bytes).await?))
    };
    let response = limits.in_time(exchange).await;
    response.map_err(|error| FetchError::Interrupted(host, error))
}

async fn open(url: &Uri) -> anyhow::Result<Connection> {
    let host = url.host().context("the URL has no host")?;
    let is_tls = url.scheme_str() == Some("https");
    ensure!(is_tls || url.scheme_str() == Some("http"), "the URL must use http or https");
    let address = format!("{host}:{}", url.port_u16().unwrap_or(if is_tls { 443 } else { 80 }));
    let stream = connect(&address).await?;
    if !is_tls {
        return Connection::over(Box::new(stream), &address).await;
    }
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
    Connection::over(Box::new(tls()?.connect(name, stream).await?), &address).await
}

/// Trusts the system's authorities, and those in `AWS_CA_BUNDLE`.
pub fn tls() -> anyhow::Result<TlsConnector> {
    static CONNECTOR: LazyLock<anyhow::Result<TlsConnector>> = LazyLock::new(|| {
        let own = std::env::var("AWS_CA_BUNDLE").ok().filter(|path| !path.is_empty());
        let mut roots = RootCertStore::empty();
        for path in own.as_deref().into_iter().chain(system_bundle()) {
            let file = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&file).flatten());
        }
        ensure!(!roots.is_empty(), "no certificate authority is trusted: set AWS_CA_BUNDLE");
        trusting(roots)
    });
    CONNECTOR.as_ref().cloned().map_err(|error| anyhow!("{error:#}"))
}

/// The file with the authorities that the system trusts.
pub fn system_bundle() -> Option<&'static str> {
    CA_BUNDLES.into_iter().find(|path| std::fs::exists(path).unwrap_or(false))
}

/// Trusts only `roots`.
pub fn trusting(roots: RootCertStore) -> anyhow::Result<TlsConnector> {
    #[allow(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions()?.with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()).into())
}
