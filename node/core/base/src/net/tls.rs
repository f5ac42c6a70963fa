//! TLS for connections that clients open: the handshake, and the certificate, which the node reads
//! again when its files change.
//!
//! Invariant: a certificate that cannot be used, or that is not valid now, never replaces one that
//! is. Must not know what connections carry.

mod chain;
#[cfg(test)]
mod tests;
mod validity;

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use rustls::ServerConfig;
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;
use tristream_boxed::boxed;

use super::{Repeated, Stream};
use crate::clock::Clock;
use crate::metrics::Metrics;

pub use chain::Chain;
pub use chain::certificates;

/// Pause between two looks at the files.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// What clients may speak: HTTP/2 first, as all of them prefer it.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];
/// The warning that `tristream status` shows.
const SUBJECT: &str = "tls";

/// Makes connections secure. Clones share the certificate.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    certificate: Arc<Certificate>,
    incompatible_clients: Arc<Mutex<Repeated>>,
}

/// The certificate that clients are shown.
struct Certificate {
    files: Files,
    clock: Arc<dyn Clock>,
    shown: RwLock<Chain>,
    /// The warning that is in force.
    warning: Mutex<Option<String>>,
}

/// The files of a certificate: PEM.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
}

impl Tls {
    /// With the certificate, its chain and its key in these files. An expired certificate is served
    /// with a warning, so that it does not keep a replica from starting.
    ///
    /// # Errors
    /// A sentence that names the files, when one cannot be read, or holds something else.
    #[boxed]
    pub async fn load(
        certificate: &Path,
        key: &Path,
        clock: Arc<dyn Clock>,
    ) -> Result<Tls, String> {
        let files = Files { certificate: certificate.to_owned(), key: key.to_owned() };
        let shown = RwLock::new(files.read().await?);
        let certificate = Arc::new(Certificate { files, clock, shown, warning: Mutex::default() });
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_no_client_auth()
            .with_cert_resolver(certificate.clone());
        config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
        let acceptor = Arc::new(config).into();
        Ok(Tls { acceptor, certificate, incompatible_clients: Arc::default() })
    }

    /// The secure connection within this one, or `None` if the handshake fails. The client decides
    /// how long that takes.
    #[boxed]
    pub async fn accept(&self, stream: Stream, from: SocketAddr) -> Option<Stream> {
        let error = match self.acceptor.accept(stream).await {
            Ok(stream) => return Some(Stream::new(stream)),
            Err(error) => error,
        };
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        if !matches!(cause, Some(rustls::Error::PeerIncompatible(_))) {
            tracing::debug!(%error, %from, "TLS handshake failed");
        } else if let Some(times) = self.incompatible_clients.lock().again(Instant::now()) {
            tracing::warn!(
                %error,
                %from,
                times,
                "a client cannot use the TLS port: it needs TLS 1.3, or TLS 1.2 with ECDHE and \
                 AES-GCM or ChaCha20, and must support the type of the certificate's key"
            );
        }
        None
    }

    /// Looks at the files now, for a caller that has just written them.
    #[boxed]
    pub async fn reload(&self, metrics: &Metrics) {
        self.certificate.look(metrics).await;
    }

    /// Exports the expiry time. Then looks at the files from time to time, for as long as the node
    /// runs, and shows new clients what they hold.
    pub fn follow(self, metrics: Arc<Metrics>, tasks: &crate::tasks::Tasks) {
        metrics.register_collector(Expiry(self.certificate.clone()));
        tasks.spawn_loop(
            "certificate files",
            (self.certificate, metrics),
            |(certificate, metrics)| certificate.keep_looking(metrics),
        );
    }
}

impl Certificate {
    async fn keep_looking(self: Arc<Self>, metrics: Arc<Metrics>) {
        loop {
            self.look(&metrics).await;
            sleep(LOOK_EVERY).await;
        }
    }

    /// Also runs when the files are unchanged, because certificates become valid and expire with
    /// time.
    async fn look(&self, metrics: &Metrics) {
        let read = self.files.read().await;
        let now = self.clock.now();
        let file = self.files.certificate.display();
        let mut shown = self.shown.write();
        let refused = match read {
            Ok(new) if new.is_worse_than(&shown, now) => {
                new.trouble(now).map(|trouble| format!("the certificate in {file} {trouble}"))
            }
            Ok(new) if new.certified.cert == shown.certified.cert => None,
            Ok(new) => {
                tracing::info!(%file, expires = validity::date(new.expiry()), "loaded a new certificate");
                *shown = new;
                None
            }
            Err(error) => Some(error),
        };
        let refused = refused.map(|why| format!("the TLS port keeps its old certificate: {why}"));
        let served = shown.trouble(now).map(|what| format!("the TLS port's certificate {what}"));
        drop(shown);
        let warning = served.into_iter().chain(refused).reduce(|one, two| format!("{one}; {two}"));
        if std::mem::replace(&mut *self.warning.lock(), warning.clone()) == warning {
            return;
        }
        match warning {
            Some(text) => {
                tracing::warn!(%file, "{text}");
                metrics.warnings().set(SUBJECT, text);
            }
            None => metrics.warnings().clear(SUBJECT),
        }
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.shown.read().certified.clone())
    }
}

/// Says nothing of the key.
impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificate({})", self.files.certificate.display())
    }
}

/// The gauge `tristream_tls_certificate_expiry_timestamp_seconds`.
#[derive(Debug)]
struct Expiry(Arc<Certificate>);

impl Collector for Expiry {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let name = "tls_certificate_expiry_timestamp";
        let unit = Some(&Unit::Seconds);
        let help = "Unix time of the earliest expiry in the certificate chain of the TLS port";
        let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
        ConstGauge::new(self.0.shown.read().expiry()).encode(metric)
    }
}

impl Files {
    async fn read(&self) -> Result<Chain, String> {
        let read = async |path: &Path| {
            let text = tokio::fs::read(path).await;
            text.map_err(|error| format!("cannot read {}: {error}", path.display()))
        };
        Chain::parse(&read(&self.certificate).await?, &read(&self.key).await?).map_err(|error| {
            let certificate = self.certificate.display();
            let key = self.key.display();
            format!("{error} ({certificate}, {key})")
        })
    }
}

/// Whose cryptography the node uses: `ring`, which needs no build tools beyond a C compiler.
#[expect(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
