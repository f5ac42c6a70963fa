//! The generated certificate of `up` and of `node --tls-dir`, and the local authority that signs
//! it.
//!
//! Invariants: the authority's key is never stored. It is random, or else derives from the cluster
//! secret, so that nodes on different machines share it. Another secret's authority signs only
//! after clients were offered both. Only the owner can read the certificate's key.

use std::fs;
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
use tristream_base::net;
use tristream_cli::durable;
use tristream_security::{Secrets, authority};

/// How clients on this machine may call a node.
const NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const DAY: Duration = Duration::from_secs(86_400);
/// Some systems refuse certificates that are valid for longer.
const VALID_DAYS: u32 = 825;
/// A certificate that ends sooner is made anew.
const LEFT_DAYS_MIN: u32 = 30;

/// The file that lists the additional names, so that a renewed certificate keeps them.
const NAMES_FILE: &str = "names.txt";
/// Exists if the authority derives from the cluster secret, and has the IDs of those secrets.
const SECRETS_FILE: &str = "secrets.txt";
const NO_SECRETS_YET: &str = "none yet\n";
/// The authority in use and the next one, if no rotation has shown clients both.
const NEXT_AUTHORITY_FILE: &str = "next-ca.pem";

/// What the certificates of a secured cluster have in common.
pub(super) struct Cluster {
    pub(super) secrets: Secrets,
    /// The hosts that the nodes advertise.
    pub(super) hosts: Vec<String>,
}

impl Cluster {
    fn secret_ids(&self) -> String {
        self.secrets.all().iter().map(|secret| format!("{}\n", secret.id())).collect()
    }

    /// Whether a certificate that derives from the secrets with these IDs has missed a whole
    /// rotation, so that its clients know none of the current authorities.
    fn has_left_behind(&self, derived_from: &str) -> bool {
        derived_from != NO_SECRETS_YET
            && derived_from.lines().all(|id| self.secrets.get(id).is_none())
    }
}

/// The flag, which `tristream node` and `tristream up` share.
#[derive(Debug, Default, clap::Args)]
pub(super) struct NameFlag {
    /// Add this host name or IP address to the generated TLS certificate, also for later starts.
    /// Repeat the flag, or separate names with commas. A new name replaces ca.pem.
    #[arg(
        long,
        env = "TRISTREAM_TLS_NAMES",
        value_name = "NAME",
        value_delimiter = ',',
        value_parser = name
    )]
    tls_name: Vec<String>,
}

impl NameFlag {
    /// The names. Compose passes an empty one for a variable that is not set.
    pub(super) fn names(&self) -> Vec<String> {
        self.tls_name.iter().filter(|name| !name.is_empty()).cloned().collect()
    }
}

/// Parses a name for the certificate, or an empty text.
fn name(text: &str) -> Result<String, String> {
    let name = text.trim().to_ascii_lowercase();
    if !name.is_empty() && ServerName::try_from(name.as_str()).is_err() {
        return Err("expected a host name or IP address, without a port or wildcard".to_owned());
    }
    // A certificate has no absolute names.
    let name = name.strip_suffix('.').unwrap_or(&name);
    Ok(name.to_owned())
}

/// The names that were added to a generated `certificate`, at this start or at an earlier one.
pub(super) fn added_names(certificate: &Path) -> anyhow::Result<Vec<String>> {
    let saved = durable::read(&certificate.with_file_name(NAMES_FILE))?.unwrap_or_default();
    Ok(saved.split_whitespace().map(str::to_owned).collect())
}

/// The files, in PEM.
#[derive(Debug)]
pub(super) struct Files {
    /// The certificate of the authority, for clients.
    pub(super) authority: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    /// The names for which the certificate must be valid.
    names: Vec<String>,
    /// What the operator must do because the authority is about to change.
    pub(super) notice: Option<String>,
}

impl Files {
    /// The files in `dir`. Generates them if one is missing, expires soon, or lacks one of the
    /// `added` names. Several processes may do this in the same directory at once.
    pub(super) fn find_or_make(dir: &Path, added: &[String]) -> anyhow::Result<Files> {
        Files::find_or_make_for(None, dir, added)
    }

    /// The same, with the authority and the hosts of a secured `cluster`. A directory that has a
    /// random authority keeps it, because clients trust it.
    pub(super) fn find_or_make_for(
        cluster: Option<&Cluster>,
        dir: &Path,
        added: &[String],
    ) -> anyhow::Result<Files> {
        let lock = durable::create_dir_all(dir, 0o777).and_then(|()| fs::File::open(dir));
        let lock = lock.with_context(|| format!("cannot create {}", dir.display()))?;
        lock.lock().with_context(|| format!("cannot lock {}", dir.display()))?;
        let list = dir.join(NAMES_FILE);
        let saved = durable::read(&list)?.unwrap_or_default();
        let mut files = Files {
            authority: dir.join("ca.pem"),
            certificate: dir.join("node.pem"),
            key: dir.join("node.key"),
            names: NAMES.map(str::to_owned).to_vec(),
            notice: None,
        };

        let existed = files.authority.exists();
        let derived_from = durable::read(&dir.join(SECRETS_FILE))?;
        let cluster = if existed && derived_from.is_none() { None } else { cluster };
        let hosts = cluster.iter().flat_map(|cluster| &cluster.hosts);
        for name in saved.split_whitespace().chain(added.iter().chain(hosts).map(String::as_str)) {
            if !files.names.iter().any(|known| known == name) {
                files.names.push(name.to_owned());
            }
        }

        let is_valid = files.check(UnixTime::now()).is_ok();
        if let (Some(cluster), Some(ids)) = (cluster, &derived_from)
            && is_valid
            && cluster.has_left_behind(ids)
        {
            return files.offering(&cluster.secrets, &dir.join(NEXT_AUTHORITY_FILE));
        }

        let secret_ids = cluster.map(Cluster::secret_ids);
        let has_other_secrets = secret_ids.is_some() && secret_ids != derived_from;
        if has_other_secrets || !is_valid {
            // The names go first, because they are not written again once the certificate is valid.
            let names = files.names[NAMES.len()..].iter().map(|name| format!("{name}\n"));
            durable::write(&list, names.collect::<String>().as_bytes(), 0o644)?;
            if cluster.is_some() && !existed {
                durable::write(&dir.join(SECRETS_FILE), NO_SECRETS_YET.as_bytes(), 0o644)?;
            }

            let secrets = cluster.map(|cluster| &cluster.secrets);
            files.make(secrets, UnixTime::now()).context("cannot generate a certificate")?;
            if let Some(ids) = &secret_ids {
                durable::write(&dir.join(SECRETS_FILE), ids.as_bytes(), 0o644)?;
            }
            files.check(UnixTime::now()).context("the new certificate is invalid")?;
            if existed && cluster.is_none() {
                let path = files.authority.display();
                tracing::warn!("replaced the TLS certificate: clients must trust the new {path}");
            }
        }

        if cluster.is_some_and(|cluster| cluster.secrets.all().len() > 1) {
            files.notice = Some(format!(
                "clients of the TLS port must trust the new {} before the old secret is retired",
                files.authority.display()
            ));
        }
        Ok(files)
    }

    /// Keeps the certificate, and writes its authority and those of `secrets` to `path`.
    fn offering(mut self, secrets: &Secrets, path: &Path) -> anyhow::Result<Files> {
        let mut trusted = durable::read(&self.authority)?.unwrap_or_default();
        trusted.extend(derived_authorities(secrets)?.iter().map(CertifiedIssuer::pem));
        durable::write(path, trusted.as_bytes(), 0o644)?;

        self.notice = Some(format!(
            "the authority of the TLS port derives from a retired secret: have the clients trust \
             {}, and then delete {} and restart the node",
            path.display(),
            self.certificate.display()
        ));
        Ok(self)
    }

    /// Whether a client that trusts the authority takes the certificate, now and for some days.
    fn check(&self, now: UnixTime) -> anyhow::Result<()> {
        let certificate = fs::read(&self.certificate)?;
        let key = fs::read(&self.key)?;
        let shown = net::Chain::parse(&certificate, &key).map_err(anyhow::Error::msg)?.certified;
        let mut roots = RootCertStore::empty();
        let authorities = net::certificates(&fs::read(&self.authority)?);
        roots.add_parsable_certificates(authorities.map_err(anyhow::Error::msg)?);
        let client = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), net::provider())
            .build()?;
        let later = UnixTime::since_unix_epoch(time(now) + LEFT_DAYS_MIN * DAY);
        for name in &self.names {
            let name = ServerName::try_from(name.as_str())?;
            let leaf = shown.end_entity_cert()?;
            client.verify_server_cert(leaf, &[], &name, &[], later)?;
        }
        Ok(())
    }

    fn make(&self, secrets: Option<&Secrets>, now: UnixTime) -> anyhow::Result<()> {
        let begin = date_time_ymd(1970, 1, 1) + (time(now).saturating_sub(DAY));
        let params = |names: &[String], title: &str| {
            let mut params = CertificateParams::new(names)?;
            params.not_before = begin;
            params.not_after = begin + VALID_DAYS * DAY;
            params.distinguished_name.push(DnType::CommonName, title);
            anyhow::Ok(params)
        };

        // During a rotation, clients are given both authorities, and the older one signs.
        let mut authorities = secrets.map(derived_authorities).transpose()?.unwrap_or_default();
        if authorities.is_empty() {
            let mut authority = params(&[], "Tristream on this machine")?;
            authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            authorities.push(CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?);
        }
        let signer = authorities.last().context("there is no authority")?;

        let mut node = params(&self.names, NAMES[0])?;
        node.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        node.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let node = node.signed_by(&key, signer)?;

        let trusted = String::from_iter(authorities.iter().map(CertifiedIssuer::pem));
        durable::write(&self.authority, trusted.as_bytes(), 0o644)?;
        durable::write(&self.certificate, node.pem().as_bytes(), 0o644)?;
        durable::write(&self.key, key.serialize_pem().as_bytes(), 0o600)
    }
}

/// The authority of each secret, the newest first.
fn derived_authorities(
    secrets: &Secrets,
) -> anyhow::Result<Vec<CertifiedIssuer<'static, KeyPair>>> {
    let mut authorities = Vec::new();
    for secret in secrets.all() {
        let (params, key) = authority::of_tls_ports(secret).map_err(anyhow::Error::from_boxed)?;
        authorities.push(CertifiedIssuer::self_signed(params, key)?);
    }
    Ok(authorities)
}

fn time(now: UnixTime) -> Duration {
    Duration::from_secs(now.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use std::os::unix::fs::PermissionsExt;

    fn texts(files: &Files) -> [Vec<u8>; 3] {
        [&files.authority, &files.certificate, &files.key]
            .map(|path| fs::read(path).expect("there"))
    }

    #[test]
    fn a_certificate_is_made_once_and_its_key_is_for_the_owner_only() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = Files::find_or_make(&dir.path().join("tls"), &[]).expect("made");
        let mode = fs::metadata(&files.key).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let first = texts(&files);
        let again = Files::find_or_make(&dir.path().join("tls"), &[]).expect("found");
        assert_eq!(texts(&again), first);
        for path in [&files.authority, &files.certificate, &files.key] {
            let text = fs::read_to_string(path).expect("there");
            fs::write(path, format!("\u{feff}{text}")).expect("saved by an editor");
        }
        files.check(UnixTime::now()).expect("clients need not trust a new authority");
    }

    #[test]
    fn what_clients_would_refuse_is_made_anew() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = Files::find_or_make(dir.path(), &[]).expect("made");
        let now = UnixTime::now();
        let at = |days: u32| UnixTime::since_unix_epoch(time(now) + days * DAY);
        files.check(at(VALID_DAYS - LEFT_DAYS_MIN - 2)).expect("still good");
        files.check(at(VALID_DAYS - LEFT_DAYS_MIN)).expect_err("ends soon");
        for path in [&files.authority, &files.certificate, &files.key] {
            let other = tempfile::tempdir().expect("a directory");
            let other = Files::find_or_make(other.path(), &[]).expect("made");
            let foreign = match path.file_name() {
                name if name == files.authority.file_name() => other.authority,
                name if name == files.key.file_name() => other.key,
                _ => other.certificate,
            };
            fs::copy(foreign, path).expect("copied");
            files.check(now).expect_err("they do not belong together");
            Files::find_or_make(dir.path(), &[]).expect("made anew").check(now).expect("good");
        }
    }

    #[test]
    fn added_names_survive_later_starts_and_a_renewal() {
        let dir = tempfile::tempdir().expect("a directory");
        let make = |added: &[&str]| {
            let added: Vec<String> = added.iter().map(|&name| name.to_owned()).collect();
            Files::find_or_make(dir.path(), &added).expect("made")
        };
        let plain = texts(&make(&[]));
        let named = make(&["kinesis.example", "192.0.2.1"]);
        let first = texts(&named);
        assert_ne!(first, plain);
        assert_eq!(texts(&make(&[])), first);
        fs::remove_file(&named.certificate).expect("removed");
        make(&["other.example"]);
        named.check(UnixTime::now()).expect("the new certificate has the earlier names");
    }

    /// The files of a node that has the secrets made of these bytes, the newest first.
    fn derived(dir: &Path, bytes: &[u8]) -> Files {
        let text =
            String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}").repeat(32) + "\n"));
        let cluster = Cluster { secrets: Secrets::parse(&text).expect("secrets"), hosts: vec![] };
        Files::find_or_make_for(Some(&cluster), dir, &[]).expect("made")
    }

    fn is_trusted(files: &Files, authority: &[u8]) -> bool {
        let copy = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&copy, authority).expect("written");
        let client = Files {
            authority: copy.path().to_owned(),
            certificate: files.certificate.clone(),
            key: files.key.clone(),
            names: files.names.clone(),
            notice: None,
        };
        client.check(UnixTime::now()).is_ok()
    }

    #[test]
    fn a_certificate_that_has_missed_a_rotation_stays_until_the_operator_deletes_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let [old, ..] = texts(&derived(dir.path(), &[1]));

        let kept = derived(dir.path(), &[2]);
        let next = fs::read(dir.path().join(NEXT_AUTHORITY_FILE)).expect("offered");
        assert!(kept.notice.as_ref().is_some_and(|it| it.contains(NEXT_AUTHORITY_FILE)));
        assert!(is_trusted(&kept, &old));
        assert!(is_trusted(&kept, &next));

        fs::remove_file(&kept.certificate).expect("removed");
        let new = derived(dir.path(), &[2]);
        assert_eq!(new.notice, None);
        assert!(!is_trusted(&new, &old));
        assert!(is_trusted(&new, &next));
    }

    #[test]
    fn nodes_that_start_together_share_one_authority() {
        let dir = tempfile::tempdir().expect("a directory");
        let start = std::sync::Barrier::new(6);
        let make = || {
            start.wait();
            texts(&Files::find_or_make(dir.path(), &[]).expect("made"))
        };
        let all = std::thread::scope(|scope| {
            [(); 6].map(|()| scope.spawn(make)).map(|thread| thread.join().expect("no panic"))
        });
        assert!(all.iter().all(|one| *one == all[0]));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn every_accepted_name_yields_a_valid_certificate(text in "[aZ1_.*: -]{1,5}|(1\\.){3}[01]{1,2}\\.?") {
            if let Some(name) = name(&text).ok().filter(|name| !name.is_empty()) {
                let dir = tempfile::tempdir().expect("a directory");
                let made = Files::find_or_make(dir.path(), &[name]);
                prop_assert!(made.is_ok(), "{:?}", made);
            }
        }
    }
}
