//! Which certificate the TLS port serves as its files and the time change, and what it says about
//! bad files.

use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tristream_proto::domain::Timestamp;

use super::*;

const DAY: u64 = 86_400;

/// A self-signed certificate with its key.
pub(super) struct Made {
    pub(super) der: Vec<u8>,
    pem: String,
    key: String,
}

impl Made {
    /// The times are seconds since the Unix epoch.
    pub(super) fn valid(not_before: u64, not_after: u64) -> Made {
        let time = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_before = time(not_before);
        params.not_after = time(not_after);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let made = params.self_signed(&key).unwrap();
        Made { der: made.der().to_vec(), pem: made.pem(), key: key.serialize_pem() }
    }

    fn days(first: u64, last: u64) -> Made {
        Made::valid(first * DAY, last * DAY)
    }
}

/// A clock that shows a day since the Unix epoch.
struct Day(AtomicU64);

impl Clock for Day {
    fn now(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::Relaxed) * DAY * 1_000)
    }
}

struct Port {
    tls: Tls,
    day: Arc<Day>,
    metrics: Arc<Metrics>,
    dir: tempfile::TempDir,
}

impl Port {
    async fn open(made: &Made) -> Port {
        let dir = tempfile::tempdir().unwrap();
        let day = Arc::new(Day(AtomicU64::new(0)));
        let certificate = dir.path().join("node.pem");
        let key = dir.path().join("node.key");
        let missing = Tls::load(&certificate, &key, day.clone()).await.err().unwrap();
        assert!(missing.contains("node.pem"), "{missing}");
        std::fs::write(&certificate, &made.pem).unwrap();
        std::fs::write(&key, &made.key).unwrap();
        let tls = Tls::load(&certificate, &key, day.clone()).await.unwrap();
        Port { tls, day, metrics: Arc::new(Metrics::new()), dir }
    }

    fn install(&self, certificate: &str, key: &str) {
        std::fs::write(self.dir.path().join("node.pem"), certificate).unwrap();
        std::fs::write(self.dir.path().join("node.key"), key).unwrap();
    }

    /// On `day` the port serves `made`, and has a warning that contains `warning`, or none.
    async fn check(&self, day: u64, made: &Made, warning: Option<&str>) {
        self.day.0.store(day, Ordering::Relaxed);
        self.tls.certificate.look(&self.metrics).await;
        let shown = self.tls.certificate.shown.read().certified.cert[0].to_vec();
        let warnings = self.metrics.warnings().texts();
        assert!(shown == made.der, "another certificate on day {day}: {warnings:?}");
        match warning {
            Some(text) => assert!(warnings.concat().contains(text), "day {day}: {warnings:?}"),
            None => assert_eq!(warnings, [""; 0], "day {day}"),
        }
    }
}

#[tokio::test]
async fn a_certificate_follows_its_files_but_never_to_a_bad_one() {
    let [first, second, third] = [(); 3].map(|()| Made::days(0, 90));
    let port = Port::open(&first).await;
    port.check(1, &first, None).await;
    port.install(&second.pem, &second.key);
    port.check(1, &second, None).await;
    for (key, warning) in [(&*second.key, "does not belong"), ("nothing", "holds no PEM")] {
        port.install(&third.pem, key);
        port.check(1, &second, Some(warning)).await;
    }
    port.install(&third.pem, &third.key);
    port.check(1, &third, None).await;
}

#[tokio::test]
async fn a_certificate_that_is_not_valid_now_never_replaces_a_valid_one() {
    let valid = Made::days(0, 90);
    let expired = Made::days(0, 9);
    let early = Made::days(20, 200);
    let port = Port::open(&valid).await;
    port.install(&expired.pem, &expired.key);
    port.check(10, &valid, Some("node.pem expired on 1970-01-10 00:00:00 UTC: renew it")).await;
    let renewed = Made::days(0, 100);
    port.install(&(renewed.pem + &expired.pem), &renewed.key);
    port.check(10, &valid, Some("has an issuer in its chain that expired on 1970-01-10")).await;
    port.install(&early.pem, &early.key);
    port.check(10, &valid, Some("is not valid before 1970-01-21")).await;
    port.check(20, &early, None).await;
}

#[tokio::test]
async fn the_served_certificate_is_reported_before_and_after_it_expires() {
    let first = Made::days(0, 90);
    let second = Made::days(90, 180);
    let port = Port::open(&first).await;
    port.check(80, &first, None).await;
    port.check(82, &first, Some("certificate expires on 1970-04-01")).await;
    port.check(91, &first, Some("certificate expired on 1970-04-01")).await;
    port.install(&second.pem, &second.key);
    port.check(91, &second, None).await;
}

#[tokio::test]
async fn the_expiry_of_the_served_chain_is_exported() {
    let port = Port::open(&Made::days(0, 90)).await;
    let exports = |day: u64| {
        let line = format!("tristream_tls_certificate_expiry_timestamp_seconds {}", day * DAY);
        port.metrics.encode().lines().any(|exported| exported == line)
    };
    port.tls.clone().follow(port.metrics.clone(), &crate::tasks::Tasks::new());
    assert!(exports(90), "{}", port.metrics.encode());
    let leaf = Made::days(0, 300);
    let issuer = Made::days(0, 200);
    port.install(&format!("{}{}", leaf.pem, issuer.pem), &leaf.key);
    port.check(1, &leaf, None).await;
    assert!(exports(200));
}

#[test]
fn ordinary_files_give_the_whole_chain() {
    let leaf = Made::days(0, 90);
    let issuer = Made::days(0, 90);
    let pem = &leaf.pem;
    let key = &leaf.key;
    let issuer_pem = &issuer.pem;
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    let commented: String = pem.lines().map(|line| format!("# {line}\n")).collect();
    for (form, file) in [
        ("byte-order marks", format!("\u{feff}{pem}\u{feff}{issuer_pem}\u{feff}{key}").into()),
        ("no newlines between", [pem.trim(), issuer_pem.trim(), key.trim()].concat().into()),
        ("UTF-16", utf16(&format!("\u{feff}{key}{pem}{issuer_pem}").replace('\n', "\r\n"))),
        ("comments", format!("{commented}Bag Attributes\n{pem}{issuer_pem}{key}").into()),
    ] {
        let chain = Chain::parse(&file, &file).unwrap_or_else(|error| panic!("{form}: {error}"));
        assert!(
            chain.certified.cert.iter().map(|der| &**der).eq([&*leaf.der, &*issuer.der]),
            "{form}"
        );
    }
}

#[test]
fn unusable_files_are_explained() {
    let Made { der, pem, key } = Made::days(0, 90);
    let issuer = Made::days(0, 90);
    let section = |label: &str, der: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
    };
    let patched = |der: &[u8], old: &[u8], new: &[u8]| {
        let at = der.windows(old.len()).position(|window| window == old).unwrap();
        [&der[..at], new, &der[at + old.len()..]].concat()
    };

    let version_1 = patched(&der, &[0xa0, 3, 2, 1, 2], &[0xa0, 3, 2, 1, 0]);
    // From the object identifier of P-256 to that of P-192.
    let key_der = &tristream_http::pem::sections(key.as_bytes()).unwrap()[0].der;
    let other_curve = patched(key_der, &[0x3d, 3, 1, 7], &[0x3d, 3, 1, 1]);
    let old_encryption = key.replacen('\n', "\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES,00\n\n", 1);

    for (certificate, key, advice) in [
        (section("CERTIFICATE", &version_1), key.clone(), "issue one of version 3"),
        (pem.clone(), section("PRIVATE KEY", &other_curve), "generate an ECDSA key on P-256"),
        (pem.clone(), section("OPENSSH PRIVATE KEY", b"key"), "generate an ECDSA key on P-256"),
        (pem.clone(), section("ENCRYPTED PRIVATE KEY", b"key"), "remove the password"),
        (pem.clone(), old_encryption, "remove the password"),
        (format!("{}{pem}", issuer.pem), key.clone(), "put the node's certificate before"),
        (format!("{pem}{}", &issuer.pem[..100]), key.clone(), "section 2 has no END line"),
        (section("CERTIFICATE REQUEST", b"csr"), key.clone(), "certificate that was issued"),
        (section("PKCS7", b"bundle"), key.clone(), "openssl pkcs7 -print_certs"),
        (key.clone(), pem.clone(), "holds only PRIVATE KEY: tls_certificate must name"),
        (pem.clone(), pem.clone(), "holds only CERTIFICATE: tls_key must name"),
    ] {
        let error = Chain::parse(certificate.as_bytes(), key.as_bytes()).err().expect(advice);
        assert!(error.contains(advice), "{advice}: {error}");
    }

    let binary = Chain::parse(&der, key.as_bytes()).err().unwrap();
    assert!(binary.contains("openssl x509 -inform der"), "{binary}");
}
