//! The certificate authorities that outgoing connections trust.
//!
//! Invariant: a file that is damaged or has no certificate is an error that names it.

use std::sync::{Arc, OnceLock};

use anyhow::{Context, anyhow, ensure};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::pem;

/// Trusts the system's authorities, and those in `AWS_CA_BUNDLE`.
pub fn tls() -> anyhow::Result<TlsConnector> {
    shared().map(TlsConnector::from)
}

/// The system's authorities, and those in `AWS_CA_BUNDLE`.
pub fn trusted_by_default() -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    if let Some(path) = std::env::var("AWS_CA_BUNDLE").ok().filter(|path| !path.is_empty()) {
        trusted.extend(authorities(&path)?);
    }
    Ok(trusted)
}

/// The certificates of a PEM file. At least one of them can be trusted.
pub fn authorities(path: &str) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let file = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
    let sections = pem::sections(&file).map_err(|why| anyhow!("{path} {why}"))?;
    let found = sections.into_iter().filter(|section| section.label == "CERTIFICATE");
    let found: Vec<CertificateDer<'static>> = found.map(|section| section.der.into()).collect();
    let is_valid = found.iter().any(|it| RootCertStore::empty().add(it.clone()).is_ok());
    ensure!(is_valid, "{path} holds no certificate in PEM format");
    Ok(found)
}

/// The configuration of [`tls`]. An error is not cached, so a repaired file needs no restart.
pub(crate) fn shared() -> anyhow::Result<Arc<ClientConfig>> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    if let Some(config) = CONFIG.get() {
        return Ok(config.clone());
    }
    let trusted = trusted_by_default()?;
    ensure!(!trusted.is_empty(), "no certificate authority is trusted: set AWS_CA_BUNDLE");
    let config = only(trusted)?;
    Ok(CONFIG.get_or_init(|| config).clone())
}

/// Trusts only these authorities.
pub(crate) fn only(trusted: Vec<CertificateDer<'static>>) -> anyhow::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted);
    #[allow(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions()?.with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()))
}
