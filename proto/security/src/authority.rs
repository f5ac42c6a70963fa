//! The certificates of the peer port, which every node derives from the cluster secret.
//!
//! Each secret yields an Ed25519 authority, which certifies the node of each zone. Invariants:
//! nothing here is random or expires, so all nodes agree and no clock can part them. During a
//! rotation the old authority also certifies the new one, so a node's chain is valid for everyone
//! who trusts either.

use std::sync::Arc;

use p256::pkcs8::EncodePrivateKey;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519,
};
use rustls::crypto::{CryptoProvider, ring as ring_provider};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tristream_proto::sigv4::NATIVE_SERVER_NAME;

use crate::{Secret, Secrets};

/// How every name in a node's certificate ends.
pub const DOMAIN: &str = ".tristream.internal";

/// The DER that precedes the seed of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [48, 46, 2, 1, 0, 48, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32];

/// A certificate could not be made.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The TLS settings of one node.
#[derive(Clone)]
pub struct NodeTls {
    /// Accepts nodes, which present a certificate, and native clients, which present none.
    pub server: Arc<ServerConfig>,
    /// Connects to other nodes.
    pub client: Arc<ClientConfig>,
}

impl NodeTls {
    /// The settings of the node in `zone`.
    pub fn new(secrets: &Secrets, zone: &str) -> Result<NodeTls, Error> {
        let newest = secrets.newest();
        let private = private_key(newest, &format!("node {zone}"));
        let mut params = CertificateParams::new([NATIVE_SERVER_NAME.to_owned(), name(zone)])?;
        params.distinguished_name.push(DnType::CommonName, "Tristream node");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let (own, own_key) = authority(newest)?;
        let leaf = params.signed_by(&key_pair(&private)?, &Issuer::from_params(&own, &own_key))?;

        let mut chain: Vec<CertificateDer<'static>> = vec![leaf.into()];
        let mut roots = RootCertStore::empty();
        for secret in secrets.all() {
            let (params, key) = authority(secret)?;
            roots.add(params.self_signed(&key)?.into())?;
            if secret != newest {
                chain.push(own.signed_by(&own_key, &Issuer::from_params(&params, &key))?.into());
            }
        }

        let roots = Arc::new(roots);
        let versions = &[&rustls::version::TLS13];
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider().into());
        let mut server = ServerConfig::builder_with_provider(provider().into())
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            .with_single_cert(chain.clone(), private.clone_key().into())?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        // Connections are few and last long, and every one should present its certificate.
        server.send_tls13_tickets = 0;
        // A client that has a choice sends a share for P-384, which is many times slower. All
        // releases accept X25519.
        let mut offered = provider();
        offered.kx_groups.retain(|group| group.name() == rustls::NamedGroup::X25519);
        let mut client = ClientConfig::builder_with_provider(offered.into())
            .with_protocol_versions(versions)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, private.into())?;
        client.alpn_protocols = server.alpn_protocols.clone();
        Ok(NodeTls { server: Arc::new(server), client: Arc::new(client) })
    }
}

/// The name that only the node in `zone` has in its certificate, or without a zone the name that
/// all nodes have.
pub fn server_name(zone: Option<&str>) -> Result<ServerName<'static>, Error> {
    Ok(zone.map_or_else(|| NATIVE_SERVER_NAME.to_owned(), name).try_into()?)
}

/// The certificates that native clients trust, as PEM.
pub fn pem(secrets: &Secrets) -> Result<String, Error> {
    let pem = |secret| {
        let (params, key) = authority(secret)?;
        Ok(params.self_signed(&key)?.pem())
    };
    secrets.all().iter().map(pem).collect()
}

/// The authority of the TLS ports of all nodes that have `secret`, as its certificate's parameters
/// and its key. It is not that of the peer ports, and uses P-256, which every SDK accepts.
pub fn of_tls_ports(secret: &Secret) -> Result<(CertificateParams, KeyPair), Error> {
    let mut params = CertificateParams::default();
    let name = format!("Tristream clients of {}", secret.id());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    // About one in 2^32 numbers is no key of the curve.
    let candidates = (0..4).map(|n| secret.derive(&format!("authority {n} of the TLS ports")));
    let mut keys = candidates.filter_map(|bytes| p256::SecretKey::from_slice(&bytes).ok());
    let key = keys.next().ok_or("the secret yields no key")?;
    let der = key.to_pkcs8_der().map_err(|error| error.to_string())?;
    let der = PrivatePkcs8KeyDer::from(der.as_bytes());
    Ok((params, KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256)?))
}

/// The name of a zone can be any text, so it is hashed.
fn name(zone: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, zone.as_bytes());
    format!("zone-{}{DOMAIN}", hex::encode(&digest.as_ref()[..16]))
}

fn authority(secret: &Secret) -> Result<(CertificateParams, KeyPair), Error> {
    let mut params = CertificateParams::default();
    let name = format!("Tristream cluster {}", secret.id());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok((params, key_pair(&private_key(secret, "authority"))?))
}

fn private_key(secret: &Secret, owner: &str) -> PrivatePkcs8KeyDer<'static> {
    [&PKCS8_PREFIX[..], &secret.derive(&format!("certificate of {owner}"))].concat().into()
}

fn key_pair(private: &PrivatePkcs8KeyDer<'_>) -> Result<KeyPair, rcgen::Error> {
    KeyPair::from_pkcs8_der_and_sign_algo(private, &PKCS_ED25519)
}

#[expect(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
fn provider() -> CryptoProvider {
    ring_provider::default_provider()
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, Connection, ServerConnection};

    use super::*;

    fn secrets(numbers: &[u8]) -> Secrets {
        let lines: Vec<String> = numbers.iter().map(|number| hex::encode([*number; 32])).collect();
        Secrets::parse(&lines.join("\n")).expect("secrets")
    }

    /// A node with the secrets `from` dials `zone`, and reaches the node of az-b with the secrets
    /// `to`.
    fn handshake(from: &[u8], to: &[u8], zone: &str) -> Result<(), Error> {
        let client = NodeTls::new(&secrets(from), "az-a")?.client;
        let server = NodeTls::new(&secrets(to), "az-b")?.server;
        let mut one = Connection::from(ClientConnection::new(client, server_name(Some(zone))?)?);
        let mut other = Connection::from(ServerConnection::new(server)?);
        for _ in 0..4 {
            let mut bytes = Vec::new();
            while one.wants_write() {
                one.write_tls(&mut bytes)?;
            }
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                other.read_tls(&mut rest)?;
                other.process_new_packets()?;
            }
            std::mem::swap(&mut one, &mut other);
        }
        assert!(one.peer_certificates().is_some());
        assert!(other.peer_certificates().is_some());
        let group = one.negotiated_key_exchange_group().map(|group| group.name());
        assert_eq!(group, Some(rustls::NamedGroup::X25519));
        Ok(())
    }

    #[test]
    fn nodes_connect_exactly_if_they_share_a_secret() {
        let files: [&[u8]; 5] = [&[1], &[2, 1], &[1, 2], &[2], &[3]];
        for from in files {
            for to in files {
                let is_shared = from.iter().any(|secret| to.contains(secret));
                let result = handshake(from, to, "az-b");
                assert_eq!(result.is_ok(), is_shared, "{from:?} to {to:?}: {result:?}");
            }
        }
    }

    #[test]
    fn a_node_does_not_pass_for_that_of_another_zone() {
        assert!(handshake(&[1], &[1], "az-c").is_err());
    }

    #[test]
    fn all_nodes_derive_the_same_authority() {
        assert_eq!(pem(&secrets(&[1])).ok(), Some(pem(&secrets(&[1])).expect("a certificate")));
    }
}
