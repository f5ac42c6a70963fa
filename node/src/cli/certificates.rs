//! The certificate of the TLS ports of `up`, and the local authority that signs it.
//!
//! Invariants: the authority's key is never stored, so nobody can sign other certificates for those who trust it; only
//! the owner can read the certificate's key.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{ServerName, UnixTime};

use crate::net;

/// How clients on this machine may call a node.
const NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const DAY: Duration = Duration::from_secs(86_400);
/// Some systems refuse certificates that are valid for longer.
const VALID_DAYS: u32 = 825;
/// A certificate that ends sooner is made anew.
const LEFT_DAYS_MIN: u32 = 30;

/// The files, in PEM.
#[derive(Debug)]
pub(super) struct Files {
    /// The certificate of the authority, for clients.
    pub(super) authority: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

impl Files {
    /// The files in `dir`. Makes them if one is missing or not good any more.
    pub(super) fn find_or_make(dir: &Path) -> anyhow::Result<Files> {
        let files = Files {
            authority: dir.join("ca.pem"),
            certificate: dir.join("node.pem"),
            key: dir.join("node.key"),
        };
        if files.check(UnixTime::now()).is_err() {
            files.make(UnixTime::now()).context("cannot generate a certificate")?;
            files.check(UnixTime::now()).context("the new certificate is invalid")?;
        }
        Ok(files)
    }

    /// Whether a client that trusts the authority takes the certificate, now and for some days.
    fn check(&self, now: UnixTime) -> anyhow::Result<()> {
        let (certificate, key) = (fs::read(&self.certificate)?, fs::read(&self.key)?);
        let shown = net::Chain::parse(&certificate, &key).map_err(anyhow::Error::msg)?.certified;
        let mut roots = RootCertStore::empty();
        let authorities = net::certificates(&fs::read(&self.authority)?);
        roots.add_parsable_certificates(authorities.map_err(anyhow::Error::msg)?);
        let client = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), net::provider())
            .build()?;
        let later = UnixTime::since_unix_epoch(time(now) + LEFT_DAYS_MIN * DAY);
        for name in NAMES {
            let (name, leaf) = (ServerName::try_from(name)?, shown.end_entity_cert()?);
            client.verify_server_cert(leaf, &[], &name, &[], later)?;
        }
        Ok(())
    }

    fn make(&self, now: UnixTime) -> anyhow::Result<()> {
        let begin = date_time_ymd(1970, 1, 1) + (time(now).saturating_sub(DAY));
        let params = |names: &[&str], title: &str| {
            let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
            let mut params = CertificateParams::new(names)?;
            (params.not_before, params.not_after) = (begin, begin + VALID_DAYS * DAY);
            params.distinguished_name.push(DnType::CommonName, title);
            anyhow::Ok(params)
        };
        let mut authority = params(&[], "Tristream on this machine")?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;

        let mut node = params(&NAMES, NAMES[0])?;
        node.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        node.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let node = node.signed_by(&key, &authority)?;

        write(&self.authority, &authority.pem(), 0o644)?;
        write(&self.certificate, &node.pem(), 0o644)?;
        write(&self.key, &key.serialize_pem(), 0o600)
    }
}

fn time(now: UnixTime) -> Duration {
    Duration::from_secs(now.as_secs())
}

fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let draft = path.with_extension("new");
    let write = || -> io::Result<()> {
        fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
        // One of an earlier crash may have another mode.
        let _ = fs::remove_file(&draft);
        let mut file = fs::File::options().write(true).create_new(true).mode(mode).open(&draft)?;
        file.write_all(text.as_bytes())?;
        fs::rename(&draft, path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn texts(files: &Files) -> [Vec<u8>; 3] {
        [&files.authority, &files.certificate, &files.key]
            .map(|path| fs::read(path).expect("there"))
    }

    #[test]
    fn a_certificate_is_made_once_and_its_key_is_for_the_owner_only() {
        let dir = tempfile::tempdir().expect("a folder");
        let files = Files::find_or_make(&dir.path().join("tls")).expect("made");
        let mode = fs::metadata(&files.key).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let first = texts(&files);
        let again = Files::find_or_make(&dir.path().join("tls")).expect("found");
        assert_eq!(texts(&again), first);
        for path in [&files.authority, &files.certificate, &files.key] {
            let text = fs::read_to_string(path).expect("there");
            fs::write(path, format!("\u{feff}{text}")).expect("saved by an editor");
        }
        files.check(UnixTime::now()).expect("clients need not trust a new authority");
    }

    #[test]
    fn what_clients_would_refuse_is_made_anew() {
        let dir = tempfile::tempdir().expect("a folder");
        let files = Files::find_or_make(dir.path()).expect("made");
        let now = UnixTime::now();
        let at = |days: u32| UnixTime::since_unix_epoch(time(now) + days * DAY);
        files.check(at(VALID_DAYS - LEFT_DAYS_MIN - 2)).expect("still good");
        files.check(at(VALID_DAYS - LEFT_DAYS_MIN)).expect_err("ends soon");
        for path in [&files.authority, &files.certificate, &files.key] {
            let other = tempfile::tempdir().expect("a folder");
            let other = Files::find_or_make(other.path()).expect("made");
            let foreign = match path.file_name() {
                name if name == files.authority.file_name() => other.authority,
                name if name == files.key.file_name() => other.key,
                _ => other.certificate,
            };
            fs::copy(foreign, path).expect("copied");
            files.check(now).expect_err("they do not belong together");
            Files::find_or_make(dir.path()).expect("made anew").check(now).expect("good");
        }
    }
}
