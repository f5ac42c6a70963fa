//! HTTP/2 over TLS for the AWS SDK for Rust, which this workspace builds without a TLS provider.
//!
//! Invariant: only the given certificate authority is trusted. Each request has a connection of its
//! own.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// An HTTP client that trusts the certificates in the PEM file `authority`.
pub(super) fn http_client(authority: &Path) -> anyhow::Result<SharedHttpClient> {
    let unreadable = || format!("cannot read the certificates in {}", authority.display());
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(authority).with_context(unreadable)? {
        roots.add(certificate.with_context(unreadable)?)?;
    }

    #[allow(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = SharedHttpConnector::new(Connector(Arc::new(config)));
    Ok(http_client_fn(move |_, _| connector.clone()))
}

#[derive(Debug)]
struct Connector(Arc<ClientConfig>);

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let tls = TlsConnector::from(self.0.clone());
        HttpConnectorFuture::new(async move {
            send(tls, request).await.map_err(|error| ConnectorError::io(error.into()))
        })
    }
}

async fn send(tls: TlsConnector, request: HttpRequest) -> anyhow::Result<HttpResponse> {
    let request = request.try_into_http1x()?;
    let address = request.uri().authority().context("the request names no host")?.clone();
    let stream = TcpStream::connect(address.as_str()).await?;
    stream.set_nodelay(true)?;
    let stream = tls.connect(ServerName::try_from(address.host().to_owned())?, stream).await?;
    let (mut sender, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    #[allow(clippy::disallowed_methods, reason = "it ends when the response is read or dropped")]
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?.map(SdkBody::from_body_1_x).try_into()?)
}
