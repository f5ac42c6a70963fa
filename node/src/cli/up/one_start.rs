//! The flags of `tristream up` that lower safety, and so last for one start.
//!
//! `settings` resets the keys of `node.toml`. This file decides on the address, and words what the
//! user is told.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use super::layout::CONFIG_NAME;
use super::settings::{ANY_ORIGIN, DAY_SECONDS};
use super::size;
use crate::cli::tuning::{Switch, Tuning};
use crate::cli::{listen, node, security};

pub(super) const LISTEN: &str = "--listen";

/// The address that takes the place of a missing `--listen`: loopback, if an earlier start has let
/// other machines reach a cluster that enforces no keys.
pub(super) fn address_to_reset(dir: &Path, will_be_secured: bool) -> Option<IpAddr> {
    let paths = (0..size::MAX).map(|number| dir.join(size::name(number)).join(CONFIG_NAME));
    let configs = Vec::from_iter(paths.filter_map(|path| node::load(&path).ok()));
    if will_be_secured || configs.iter().any(|config| security::is_enforced(&config.data_dir)) {
        return None;
    }

    let mut addresses = configs.iter().flat_map(|config| {
        let kinesis = config.kinesis_listen.as_ref().unwrap_or(&config.own().kinesis);
        let generated_tls = config.tls_listen.as_ref().filter(|_| config.tls_is_optional);
        generated_tls.into_iter().chain([kinesis])
    });
    addresses.any(|address| listen::is_exposed(address)).then_some(Ipv4Addr::LOCALHOST.into())
}

/// Those of the given flags that a later start will reset.
pub(super) fn flags(tuning: &Tuning, is_secure: bool) -> BTreeSet<&'static str> {
    let mut flags = BTreeSet::from(["--durability", "--enable-faults"]);
    if tuning.retention_override.is_some_and(|day| day < DAY_SECONDS) {
        flags.insert("--retention-override");
    }
    if tuning.dedupe == Some(Switch::Off) {
        flags.insert("--dedupe");
    }
    if tuning.allow_origin.iter().flatten().any(|entry| entry == ANY_ORIGIN) {
        flags.insert("--allow-origin");
    }
    if !is_secure {
        flags.insert(LISTEN);
    }
    flags
}

/// Tells the user which flags of an earlier start no longer apply; `None` if there are none.
pub(super) fn reset_notice(reset: &BTreeSet<&'static str>) -> Option<String> {
    let flags = Vec::from_iter(reset.iter().copied()).join(", ");
    (!flags.is_empty())
        .then(|| format!("reset {flags}, because flags that lower safety last for one start"))
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches};
    use tristream_server::config::Config;

    use super::*;
    use crate::cli::up::{Args, settings};

    /// The flags that lower safety and are keys of `node.toml`, each with such a value.
    const LOWER_SAFETY: [(&str, &str); 5] = [
        ("--allow-origin", "https://app.example,*"),
        ("--dedupe", "off"),
        ("--durability", "leader-memory"),
        ("--enable-faults", "on"),
        ("--retention-override", "1h"),
    ];
    /// These lower safety too. They are reset elsewhere, which a test of real processes shows.
    const LOWER_SAFETY_ELSEWHERE: [&str; 2] = ["--listen", "--zone-delay-ms"];
    /// No value of these loses, changes or exposes a record in a later start.
    const SAFE: &str = "--account --archive --archive-endpoint --archive-history --archive-interval \
        --archive-local --archive-region --balance --data-dir --endpoint-port --fault-token \
        --http-idle --kms-endpoint --no-worker --nodes --on-demand-window --peer-port --port \
        --quotas --region --rejoin --repair-after --respawn --secure --stream --tls-name \
        --tls-port --wait-for-streams";

    const SETTINGS: &str = "az = 'az-a'\ndata_dir = '.'\nnodes = [
        { az = 'az-a', peer = 'a:1', kinesis = 'a:2' },
        { az = 'az-b', peer = 'b:1', kinesis = 'b:2' },
        { az = 'az-c', peer = 'c:1', kinesis = 'c:2' },
    ]\n";

    fn command() -> Command {
        Args::augment_args(Command::new("up"))
    }

    #[test]
    fn each_flag_declares_whether_it_lowers_safety() {
        let lowering = LOWER_SAFETY.map(|(flag, _)| flag).into_iter().chain(LOWER_SAFETY_ELSEWHERE);
        let mut declared = Vec::from_iter(lowering.chain(SAFE.split_whitespace()));
        declared.sort_unstable();

        let command = command();
        let all = command.get_arguments().filter_map(|it| Some(format!("--{}", it.get_long()?)));
        let mut all = Vec::from_iter(all);
        all.sort_unstable();
        assert_eq!(all, declared);
    }

    #[test]
    fn a_flag_that_lowers_safety_is_announced_and_then_reset() {
        for (flag, value) in LOWER_SAFETY {
            let matches = command().get_matches_from(["up", &format!("{flag}={value}")]);
            let tuning = Args::from_arg_matches(&matches).unwrap().tuning;
            assert!(flags(&tuning, true).contains(flag), "{flag}");

            // An existing cluster refuses a shorter retention, so the flag is in its first file.
            let given = tuning.given().into_iter().find(|setting| setting.flag == flag).unwrap();
            let saved = format!("{} = {}\n{SETTINGS}", given.key, given.value);
            let next = settings::apply(&saved, &Tuning::default(), &[], None).unwrap();
            assert_eq!(next.reset, [flag]);

            let origins = Config::parse(&next.text).unwrap().allow_origins;
            assert_eq!(origins == ["https://app.example"], flag == "--allow-origin", "{origins:?}");
        }
    }
}
