//! `Access`: the certificate authority and the access key with which a client calls a secured
//! cluster.
//!
//! Invariant: with an `Access`, every connection uses TLS and every call is signed. Must not know
//! what the calls are.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderValue, Request, Response, Uri};
use tonic::transport::{Channel, Endpoint};
use tower::{Service, ServiceExt};
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4::{
    self, Credentials, NATIVE_PAYLOAD, NATIVE_SERVER_NAME, NATIVE_SERVICE,
};

use crate::connector::{Connection, Connector};
use crate::error::Error;
use crate::error::Untrusted;
use crate::signer::Signer;

/// Nodes accept any region in the signature of a native call.
const REGION: &str = "native";
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// What a client needs to call a secured cluster. See
/// [`Client::connect_secure`](crate::Client::connect_secure).
#[derive(Clone)]
pub struct Access {
    tls: TlsConnector,
    credentials: Arc<Credentials>,
    signer: Signer,
    role: Option<HeaderValue>,
    reload: Option<Arc<dyn Fn() -> Option<String> + Send + Sync>>,
    /// While no certificate has been accepted since one was refused: when to warn next.
    warn_at: Arc<Mutex<Option<Instant>>>,
}

impl Access {
    /// Trusts only the certificates in `authority`, which is the text of the cluster's `ca.pem`.
    pub fn new(authority: &str, credentials: Credentials) -> Result<Access, Error> {
        let pem = authority.trim_start_matches('\u{feff}').as_bytes();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
        let verifier = verifier.build().map_err(|_| {
            Error::Invalid("the authority has no PEM certificate: use the cluster's ca.pem".into())
        })?;
        Access::verified_by(verifier, credentials)
    }

    /// Trusts any certificate. This is only for giving a node its first secret.
    #[doc(hidden)]
    pub fn unverified(credentials: Credentials) -> Result<Access, Error> {
        Access::verified_by(Arc::new(AnyCertificate), credentials)
    }

    /// Returns an `Access` that signs with the same key, but acts with the permissions of the role
    /// `name`. The key needs `sts:AssumeRole`.
    pub fn with_role(self, name: &str) -> Result<Access, Error> {
        let invalid = |_| Error::Invalid(format!("{name:?} is not the name of a role"));
        Ok(Access { role: Some(HeaderValue::from_str(name).map_err(invalid)?), ..self })
    }

    /// The key that signs the calls.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Asks `signer` for the key of each call. [`Access::credentials`] still returns the first key.
    #[doc(hidden)]
    pub fn with_signer(self, signer: Signer) -> Access {
        Access { signer, ..self }
    }

    /// Asks `authority` for the text of `ca.pem` at each new connection. If that is unusable, the
    /// first one applies.
    #[doc(hidden)]
    pub fn reloading(
        self,
        authority: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Access {
        Access { reload: Some(Arc::new(authority)), ..self }
    }

    /// The signer, which provides the current key for each call.
    #[doc(hidden)]
    pub fn signer(&self) -> Signer {
        self.signer.clone()
    }

    fn verified_by(
        verifier: Arc<dyn ServerCertVerifier>,
        credentials: Credentials,
    ) -> Result<Access, Error> {
        let id = &credentials.access_key_id;
        if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(Error::Invalid("an access key ID consists of letters and digits".into()));
        }
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| Error::Invalid(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = Arc::new(config).into();
        let signer = Signer::fixed(credentials.clone());
        Ok(Access {
            tls,
            credentials: Arc::new(credentials),
            signer,
            role: None,
            reload: None,
            warn_at: Arc::default(),
        })
    }

    /// Performs the TLS handshake with a node.
    #[doc(hidden)]
    pub async fn encrypt(&self, connection: Connection) -> io::Result<Connection> {
        let name = ServerName::try_from(NATIVE_SERVER_NAME).map_err(io::Error::other)?;
        let authority = self.reload.as_ref().and_then(|reload| reload());
        let current = authority.and_then(|it| Access::new(&it, self.credentials().clone()).ok());
        let error = match current.as_ref().unwrap_or(self).tls.connect(name, connection).await {
            Ok(encrypted) => {
                *self.warn_at.lock() = None;
                return Ok(Box::new(encrypted));
            }
            Err(error) => error,
        };
        Err(match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => {
                self.warn_if_lasting();
                let why = "the node's certificate is not from this authority: it belongs to another \
                           cluster, its cluster is not secured, or ca.pem is out of date";
                io::Error::other(Untrusted(why.to_owned()))
            }
            Some(rustls::Error::InvalidMessage(_)) => {
                io::Error::other("the port does not accept TLS: it is not a peer port")
            }
            _ => io::Error::other(format!("the TLS handshake failed: {error}")),
        })
    }

    /// Readers and producers retry without end, so they would otherwise stall in silence.
    fn warn_if_lasting(&self) {
        let mut warn_at = self.warn_at.lock();
        let now = Instant::now();
        if now >= *warn_at.get_or_insert(now + WARN_AFTER) {
            *warn_at = Some(now + WARN_EVERY);
            tracing::warn!(
                "the nodes' certificates do not match ca.pem: after a rotation of the secret, hand out the new ca.pem"
            );
        }
    }

    #[allow(clippy::disallowed_methods, reason = "a node compares the signature with real time")]
    async fn sign(&self, origin: &Uri, request: Request<Body>) -> Result<Request<Body>, StdError> {
        let (mut parts, body) = request.into_parts();
        let (key, headers) = self.signer.native().await?;
        parts.headers.extend(headers);
        // The signature must cover the URI's authority (host and port). The channel would add it
        // only after signing, so it is added here.
        let mut uri = origin.clone().into_parts();
        uri.path_and_query = parts.uri.path_and_query().cloned();
        parts.uri = Uri::from_parts(uri)?;
        if let Some(role) = &self.role {
            parts.headers.insert(sigv4::ROLE_HEADER, role.clone());
        }
        let now = Timestamp(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?);
        sigv4::sign(&mut parts, NATIVE_PAYLOAD, &key, (REGION, NATIVE_SERVICE), now)?;
        Ok(Request::from_parts(parts, body))
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Access({})", self.credentials.access_key_id)
    }
}

/// A channel to one node, which signs its calls if it has an [`Access`].
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct NodeChannel {
    pub(crate) channel: Channel,
    pub(crate) origin: Uri,
    pub(crate) access: Option<Access>,
}

impl NodeChannel {
    /// A channel over TCP that connects at its first use, and reconnects by itself.
    pub fn lazy(endpoint: &Endpoint, access: Option<Access>) -> NodeChannel {
        let channel = match access.clone() {
            None => endpoint.connect_lazy(),
            Some(access) => {
                endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
                    let access = access.clone();
                    async move {
                        let address = uri.authority().map_or("", |authority| authority.as_str());
                        // No time limit is needed here, because the endpoint has its own.
                        let plain = Connector::tcp().connect(address, Duration::MAX).await?;
                        access.encrypt(plain).await.map(TokioIo::new)
                    }
                }))
            }
        };
        NodeChannel { channel, origin: endpoint.uri().clone(), access }
    }
}

impl Service<Request<Body>> for NodeChannel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let channel = self.channel.clone();
        let Some(access) = self.access.clone() else {
            return Box::pin(async move { Ok(channel.oneshot(request).await?) });
        };
        let origin = self.origin.clone();
        Box::pin(async move {
            let request = access.sign(&origin, request).await?;
            Ok(channel.oneshot(request).await?)
        })
    }
}

#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

#[allow(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    // Allow only X25519, the key exchange that the nodes also use among themselves.
    provider.kx_groups.retain(|group| group.name() == rustls::NamedGroup::X25519);
    Arc::new(provider)
}
