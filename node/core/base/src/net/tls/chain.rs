//! A certificate chain with its key: builds it from PEM files, and judges it at a given time.
//!
//! Invariant: every error says what to supply instead. Must not read files or clocks.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tristream_http::pem::{self, Section};
use tristream_proto::domain::Timestamp;

use super::provider;
use super::validity::{Validity, date};

/// A certificate expires soon in the last tenth of its life, but no earlier than this.
const SOON_SECONDS_MAX: i64 = 14 * 86_400;
const SUPPORTED_KEYS: &str = "generate an ECDSA key on P-256 or P-384, an Ed25519 key, or an RSA \
     key of 2048, 3072 or 4096 bits (for example with `openssl genpkey -algorithm EC -pkeyopt \
     ec_paramgen_curve:P-256`), and a certificate for it";

/// What the TLS port presents to clients.
#[derive(Clone)]
pub struct Chain {
    pub certified: Arc<CertifiedKey>,
    /// The validity of the node's own certificate.
    leaf: Validity,
    /// The time during which all certificates of the chain are valid.
    whole: Validity,
}

impl Chain {
    /// Reads the contents of the two files, which may be the same file.
    pub fn parse(certificate_file: &[u8], key_file: &[u8]) -> Result<Chain, String> {
        let certificates = certificates(certificate_file)?;
        let read = |index: usize| {
            Validity::of(&certificates[index]).ok_or_else(|| {
                format!("certificate {} of the file is damaged: copy the file again", index + 1)
            })
        };
        let (leaf, is_version_3) = read(0)?;
        if !is_version_3 {
            return Err("the certificate has X.509 version 1 or 2, which is not supported: issue \
                        one of version 3 by giving it an extension, for example with `openssl req \
                        -x509 -addext subjectAltName=DNS:HOST` or `openssl x509 -req -extfile FILE`"
                .to_owned());
        }

        // Clients ignore extra certificates that they cannot read.
        let others = (1..certificates.len()).flat_map(read);
        let whole = others.fold(leaf, |whole, (other, _)| whole.and(other));

        let key = provider().key_provider.load_private_key(key(key_file)?).map_err(|_| {
            format!("the key is damaged, or its type or size is not supported: {SUPPORTED_KEYS}")
        })?;
        let certified = CertifiedKey::new(certificates, key);
        match certified.keys_match() {
            Ok(()) => Ok(Chain { certified: Arc::new(certified), leaf, whole }),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err("the key does not belong to the first certificate of the file: use the \
                     matching key, and put the node's certificate before those of its issuers"
                    .to_owned())
            }
            Err(error) => Err(format!(
                "the certificate cannot be used ({error}): issue a new one with standard extensions"
            )),
        }
    }

    /// When the first certificate of the chain expires, in seconds since the Unix epoch.
    pub(super) fn expiry(&self) -> i64 {
        self.whole.not_after
    }

    /// Whether fewer clients accept this chain than `other`. Some clients find their own way around
    /// an expired issuer, but none accepts an expired leaf.
    pub(super) fn is_worse_than(&self, other: &Chain, now: Timestamp) -> bool {
        let rank = |chain: &Chain| (chain.leaf.contains(now), chain.whole.contains(now));
        rank(self) < rank(other)
    }

    /// What is wrong with the dates at `now`, as a predicate whose subject is the certificate.
    pub(super) fn trouble(&self, now: Timestamp) -> Option<String> {
        let is_leaf = !self.leaf.contains(now) || self.leaf == self.whole;
        let Validity { not_before, not_after } = if is_leaf { self.leaf } else { self.whole };
        let now = now.seconds().cast_signed();
        let soon = ((self.leaf.not_after - self.leaf.not_before) / 10).min(SOON_SECONDS_MAX);
        let (is_issuer, trouble) = if now < not_before {
            let start = date(not_before);
            (
                not_before != self.leaf.not_before,
                format!("is not valid before {start}: check the clock"),
            )
        } else if now > not_after - soon {
            let tense = if now > not_after { "expired" } else { "expires" };
            (not_after != self.leaf.not_after, format!("{tense} on {}: renew it", date(not_after)))
        } else {
            return None;
        };
        Some(if is_issuer { format!("has an issuer in its chain that {trouble}") } else { trouble })
    }
}

/// The certificates of a PEM file. There is at least one.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let sections = pem::sections(file).map_err(|why| format!("the certificate file {why}"))?;
    let found = sections.iter().filter(|section| section.label == "CERTIFICATE");
    let found: Vec<_> = found.map(|section| section.der.clone().into()).collect();
    if !found.is_empty() {
        return Ok(found);
    }
    let advice = match sections.first().map(|section| section.label.as_str()) {
        Some("PKCS7") => "convert it with `openssl pkcs7 -print_certs`",
        Some("TRUSTED CERTIFICATE" | "X509 CERTIFICATE") => "convert it with `openssl x509`",
        Some(label) if label.ends_with("REQUEST") => "use the certificate that was issued for it",
        _ => "tls_certificate must name a file with a `BEGIN CERTIFICATE` section",
    };
    Err(format!("the certificate file holds {}: {advice}", contents(&sections)))
}

/// The first private key of a PEM file.
fn key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let sections = pem::sections(file).map_err(|why| format!("the key file {why}"))?;
    let mut advice = "tls_key must name a file with a `BEGIN PRIVATE KEY` section";
    for Section { label, der, .. } in &sections {
        match label.as_str() {
            "PRIVATE KEY" => return Ok(PrivateKeyDer::Pkcs8(der.clone().into())),
            "RSA PRIVATE KEY" => return Ok(PrivateKeyDer::Pkcs1(der.clone().into())),
            "EC PRIVATE KEY" => return Ok(PrivateKeyDer::Sec1(der.clone().into())),
            "ENCRYPTED PRIVATE KEY" => {
                advice = "remove the password with `openssl pkey -in OLD -out NEW`";
            }
            other if other.ends_with("PRIVATE KEY") => advice = SUPPORTED_KEYS,
            _ => {}
        }
    }
    Err(format!("the key file holds {}: {advice}", contents(&sections)))
}

/// What a file holds in place of the expected section.
fn contents(sections: &[Section]) -> String {
    let labels: Vec<&str> = sections.iter().take(3).map(|section| section.label.as_str()).collect();
    if labels.is_empty() { "no PEM".to_owned() } else { format!("only {}", labels.join(", ")) }
}
