//! `--zone-delay-ms`, and the file in which `tristream up` saves it.
//!
//! The file is in the directory of the cluster, so it also applies to a node that is added, wiped
//! or started by hand.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use tristream_cli::durable;

pub(super) const VARIABLE: &str = "TRISTREAM_ZONE_DELAY_MS";
const SAVED: &str = "zone-delay.toml";
/// A longer delay would come close to the timeouts of pulses and elections.
const MS_MAX: u64 = 100;

#[derive(Clone, Copy, Debug, Default, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ZoneDelay {
    /// Delay every message between zones by this many milliseconds in each direction, up to 100.
    /// Requires --enable-faults, and outlasts `tristream fault heal`. By default 0.
    #[arg(long, env = VARIABLE, value_name = "MS")]
    zone_delay_ms: Option<u64>,
}

impl ZoneDelay {
    /// The delay of a node with this flag and, perhaps, a `node.toml`.
    pub(super) fn of_node(
        self,
        config: Option<&Path>,
        allows_faults: bool,
    ) -> anyhow::Result<Duration> {
        let config = config.map(std::path::absolute).transpose()?;
        let cluster = config.as_deref().and_then(|config| config.ancestors().nth(2));
        let ms = match (self.zone_delay_ms, cluster) {
            (None, Some(cluster)) => saved_ms(cluster)?,
            (given, _) => given.unwrap_or(0),
        };
        ensure!(
            ms <= MS_MAX,
            "a zone delay of {ms} ms is too long: use --zone-delay-ms {MS_MAX} or less"
        );
        ensure!(
            ms == 0 || allows_faults,
            "a zone delay of {ms} ms requires faults: add --enable-faults (TRISTREAM_ENABLE_FAULTS=1), or remove the \
             delay with --zone-delay-ms 0"
        );
        Ok(Duration::from_millis(ms))
    }

    /// The delay of a start of `up`, which does not inherit that of an earlier one.
    pub(super) fn or_none(self) -> ZoneDelay {
        ZoneDelay { zone_delay_ms: self.zone_delay_ms.or(Some(0)) }
    }

    /// Saves the delay of this start in the directory of a cluster. Returns whether that has ended
    /// an earlier delay, although the flag was not given.
    pub(super) fn save(self, cluster: &Path) -> anyhow::Result<bool> {
        let wanted = self.or_none();
        if wanted.zone_delay_ms == saved_ms(cluster).ok() {
            return Ok(false);
        }

        durable::write(&cluster.join(SAVED), toml::to_string(&wanted)?.as_bytes(), 0o666)?;
        Ok(self.zone_delay_ms.is_none())
    }
}

fn saved_ms(cluster: &Path) -> anyhow::Result<u64> {
    let path = cluster.join(SAVED);
    let saved: ZoneDelay = toml::from_str(&durable::read(&path)?.unwrap_or_default())
        .with_context(|| format!("bad settings in {}", path.display()))?;
    Ok(saved.zone_delay_ms.unwrap_or(0))
}
