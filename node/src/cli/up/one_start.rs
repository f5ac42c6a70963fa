//! The flags of `tristream up` that lower safety, and so last for one start.
//!
//! `settings` resets the keys of `node.toml`. This file decides on the address, and words what the
//! user is told.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use super::layout::CONFIG_NAME;
use super::settings::DAY_SECONDS;
use super::size;
use crate::cli::tuning::Tuning;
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
