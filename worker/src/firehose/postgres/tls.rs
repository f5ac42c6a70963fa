//! The TLS options of a PostgreSQL connection string, and which certificates they trust.
//!
//! Invariant: where TLS is required, the server's certificate is verified. Where it is only
//! preferred, nothing is, because an attacker could as well offer no TLS.

use std::sync::Arc;

use anyhow::{anyhow, bail, ensure};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres_rustls::MakeRustlsConnect;
use tristream_cli::http::{authorities, trusted_by_default};

/// The options `sslmode` and `sslrootcert`.
#[derive(Clone, Debug)]
pub(super) struct Tls {
    mode: String,
    roots: Option<String>,
    /// Otherwise, a plain connection will do.
    pub(super) is_required: bool,
}

/// Reads a URL or `KEY=VALUE` pairs. No error quotes a value, because it may be a password.
pub(super) fn parse(connection: &str) -> anyhow::Result<(Config, Option<Tls>)> {
    // The library lacks these two options, so it reads them under the names of others that take any
    // text.
    let read = |aliases: &[(&str, &str)]| {
        let mut text = format!(" {connection}");
        let unused = ["sslmode", "sslrootcert"].map(|key| (key, "application_name"));
        for (key, alias) in aliases.iter().chain(&unused) {
            for mark in ['?', '&', ' '] {
                text = text.replace(&format!("{mark}{key}="), &format!("{mark}{alias}="));
            }
        }
        text[1..].parse::<Config>().map_err(|error| refusal(connection, &error))
    };
    let option = |key: &str| {
        let config = read(&[("options", "application_name"), (key, "options")])?;
        anyhow::Ok(
            config
                .get_options()
                .filter(|_| connection.contains(&format!("{key}=")))
                .map(str::to_owned),
        )
    };

    let mut config = read(&[])?;
    let roots = option("sslrootcert")?;
    let is_implied = roots.is_some()
        || config.get_channel_binding() == ChannelBinding::Require
        || config.get_ssl_mode() == SslMode::Require;
    let mode = option("sslmode")?.unwrap_or_default();
    let ssl_mode = match mode.as_str() {
        "disable" => SslMode::Disable,
        "" | "allow" | "prefer" if !is_implied => SslMode::Prefer,
        "" | "allow" | "prefer" | "require" | "verify-ca" | "verify-full" => SslMode::Require,
        _ => bail!("sslmode must be disable, allow, prefer, require, verify-ca or verify-full"),
    };

    let roots = roots.filter(|path| path != "system");
    ensure!(roots.iter().all(|path| path.starts_with('/')), "sslrootcert must be an absolute path");
    config.ssl_mode(ssl_mode);
    let tls = Tls { mode, roots, is_required: ssl_mode == SslMode::Require };
    Ok((config, (ssl_mode != SslMode::Disable).then_some(tls)))
}

/// Names the option that the library has refused, unless it may be a part of a password that lacks
/// quoting.
fn refusal(connection: &str, error: &tokio_postgres::Error) -> anyhow::Error {
    let cause = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
    let key = cause.split_once("option `").and_then(|it| it.1.strip_suffix('`'));
    let Some(key) = key.filter(|it| it.chars().all(|it| it.is_alphanumeric() || it == '_')) else {
        return anyhow!("connection is not a PostgreSQL URL");
    };
    let is_secret = connection.split_once(&format!("{key}=")).is_some_and(|(before, after)| {
        let previous = before.rsplit(['?', '&', ' ']).find(|it| !it.is_empty());
        after.contains('@') || previous.is_some_and(|it| it.starts_with("password="))
    });
    if is_secret && cause.starts_with("unknown") && !key.starts_with("ssl") {
        anyhow!("connection has an unknown option after the password, or in it: escape it")
    } else {
        anyhow!("connection has an {cause}")
    }
}

impl Tls {
    pub(super) fn connector(&self) -> anyhow::Result<MakeRustlsConnect> {
        #[allow(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier: Arc<dyn ServerCertVerifier> = if self.is_required {
            Arc::new(self.verifier(provider.clone())?)
        } else {
            Arc::new(AnyServer(provider.signature_verification_algorithms.supported_schemes()))
        };

        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let mut config =
            config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(MakeRustlsConnect::new(config))
    }

    /// Reads the trusted certificates, so a renewed file applies to the next connection.
    fn verifier(&self, provider: Arc<CryptoProvider>) -> anyhow::Result<Verifier> {
        let trusted = match &self.roots {
            Some(path) => authorities(path)?,
            None => trusted_by_default()?,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        ensure!(!roots.is_empty(), "no certificate is trusted: set sslrootcert to a PEM file");

        let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build()?;
        Ok(Verifier { chains, trusted, tls: self.clone() })
    }
}

/// Accepts every certificate, also one of X.509 version 1. It has the schemes that it offers.
#[derive(Debug)]
struct AnyServer(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}

/// Verifies as rustls does, but also accepts a trusted certificate as the server's own. The recipe
/// in PostgreSQL's manual makes one that is marked as an authority and has only a common name.
#[derive(Debug)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    tls: Tls,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_trusted = self.trusted.iter().any(|it| it[..] == own[..]);
        let mut outcome = self.chains.verify_server_cert(own, chain, name, ocsp, now).map(drop);
        // The dates are checked before this mark, and the name is checked last.
        if let Err(Error::InvalidCertificate(CertificateError::Other(error))) = &outcome
            && error.to_string().contains("CaUsedAsEndEntity")
        {
            if !is_trusted {
                return Err(CertificateError::UnknownIssuer.into());
            }
            outcome = rustls::client::verify_server_name(&ParsedCertificate::try_from(own)?, name);
        }
        if let Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) = &outcome
        {
            let is_accepted = match self.tls.mode.as_str() {
                "verify-full" => {
                    is_trusted && presented.is_empty() && has_common_name(own, &name.to_str())
                }
                // Anyone can get a certificate from the system's authorities, so the name matters
                // with them.
                _ => is_trusted || self.tls.roots.is_some(),
            };
            if is_accepted {
                outcome = Ok(());
            }
        }
        outcome.map(|()| ServerCertVerified::assertion()).map_err(|error| advise(error, name))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// The recipes with an authority in PostgreSQL's manual give the server no alternative name, and
/// often X.509 version 1.
fn advise(error: Error, name: &ServerName<'_>) -> Error {
    let text = error.to_string();
    if !text.contains("UnsupportedCertVersion") && !text.contains("not valid for any names") {
        return error;
    }
    let kind = if matches!(name, ServerName::IpAddress(_)) { "IP" } else { "DNS" };
    Error::General(format!(
        "{text}. The server needs an X.509 version 3 certificate that names it: sign its request \
        again, adding `-extfile <(echo subjectAltName={kind}:{})` to `openssl x509 -req`",
        name.to_str()
    ))
}

/// Whether connecting has failed because no trusted authority has issued the server's certificate.
pub(super) fn is_unknown_issuer(error: &anyhow::Error) -> bool {
    let mut wrapped = error.chain().filter_map(|it| it.downcast_ref::<std::io::Error>()?.get_ref());
    wrapped.any(|it| it.downcast_ref() == Some(&Error::from(CertificateError::UnknownIssuer)))
}

/// Searches for the attribute 2.5.4.3, which is enough in a certificate that the operator has
/// supplied.
fn has_common_name(certificate: &[u8], host: &str) -> bool {
    certificate.windows(7 + host.len()).any(|part| {
        matches!(part, [6, 3, 0x55, 4, 3, _, length, name @ ..]
            if usize::from(*length) == name.len() && name.eq_ignore_ascii_case(host.as_bytes()))
    })
}
