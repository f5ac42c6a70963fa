//! Flags that `tristream node` and `tristream up` share, each for a key of `node.toml`.
//!
//! Invariant: a flag that is not given changes nothing.

use std::path::Path;

use clap::{ValueEnum, ValueHint};
use tristream_api::http::Origins;
use tristream_base::quotas::{self, Figures, Quotas};
use tristream_cli::when;
use tristream_proto::domain::{Durability, is_account, is_region};
use tristream_server::config::Config;

/// The flags.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct Tuning {
    /// 12-digit account ID for callers whose access key is not an account ID. By default the one
    /// that the cluster has stored, or 000000000000 in a new cluster.
    #[arg(long, env = "TRISTREAM_ACCOUNT", value_name = "ID", value_parser = account)]
    pub(super) account: Option<String>,
    /// Region of the streams that --stream and the tristream commands create. By default the one
    /// that the cluster has stored, or us-east-1 in a new cluster; AWS_REGION is never used. Choose
    /// it before the first start: only an empty cluster can change it.
    #[arg(long, env = "TRISTREAM_REGION", value_name = "REGION", value_parser = region)]
    pub(super) region: Option<String>,
    /// Allow web pages from this origin (https://app.example) or host name (app.example) to use the
    /// API, and serve the console under that host name. `*` allows every page on the internet.
    /// Repeat the flag, or separate entries with commas. Pages from localhost are always allowed.
    #[arg(
        long,
        env = "TRISTREAM_ALLOW_ORIGIN",
        value_name = "ORIGIN",
        value_delimiter = ',',
        value_parser = origin
    )]
    pub(super) allow_origin: Option<Vec<String>>,
    /// Enforce AWS's limits on stream changes: scaling to at most double and at least half the
    /// shard count, ten times a day, and two mode changes a day. On by default. `aws` also enforces
    /// AWS's per-second limits on calls and on the records and bytes written to and read from a
    /// shard. A TOML file sets custom values for these limits.
    #[arg(
        long,
        env = "TRISTREAM_QUOTAS",
        value_name = "on|off|aws|FILE",
        value_parser = quotas,
        value_hint = ValueHint::FilePath
    )]
    pub(super) quotas: Option<Quotas>,
    /// Store a put only once when a client retries it after receiving no response. On by default.
    #[arg(
        long,
        env = "TRISTREAM_DEDUPE",
        value_enum,
        value_name = "on|off",
        hide_possible_values = true
    )]
    pub(super) dedupe: Option<Switch>,
    /// Where a record must be stored before its put is acknowledged: quorum-fsync (the default),
    /// quorum-memory, leader-fsync or leader-memory. All levels except the first can lose
    /// acknowledged records, and are meant for experiments. Must be the same on all nodes.
    #[arg(long, env = "TRISTREAM_DURABILITY", value_name = "LEVEL")]
    pub(super) durability: Option<Durability>,
    /// URL of a KMS-compatible service that protects the data keys of encrypted streams. Its
    /// credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or from AWS_PROFILE.
    #[arg(long, env = "TRISTREAM_KMS_ENDPOINT", value_name = "URL", value_parser = kms_endpoint)]
    pub(super) kms_endpoint: Option<String>,
    /// How long an idle HTTP connection stays open, up to one day. Set it higher than the idle
    /// timeout of any load balancer in front of the node. By default 3m.
    #[arg(long, env = "TRISTREAM_HTTP_IDLE", value_name = "TIME", value_parser = seconds)]
    pub(super) http_idle: Option<u64>,
    /// How long a node must be silent before its replicas are rebuilt on the other nodes of its
    /// zone, or `off`. By default 15m.
    #[arg(long, env = "TRISTREAM_REPAIR_AFTER", value_name = "TIME|off", value_parser = seconds_or_off)]
    pub(super) repair_after: Option<u64>,
    /// Move replicas when the nodes of a zone differ in size or load. On by default.
    #[arg(
        long,
        env = "TRISTREAM_BALANCE",
        value_enum,
        value_name = "on|off",
        hide_possible_values = true
    )]
    pub(super) balance: Option<Switch>,
    /// Duration that replaces 24 hours of retention, such as 90s, 30m or 12h. A stream with 48
    /// hours of retention then keeps records for twice this duration. For tests.
    #[arg(long, env = "TRISTREAM_RETENTION_OVERRIDE", value_name = "TIME", value_parser = seconds)]
    pub(super) retention_override: Option<u64>,
    /// Window over which autoscaling measures the peak load of an on-demand stream, such as 60s. By
    /// default 10m (AWS: 30 days).
    #[arg(long, env = "TRISTREAM_ON_DEMAND_WINDOW", value_name = "TIME", value_parser = seconds)]
    pub(super) on_demand_window: Option<u64>,
    /// Allow `tristream fault` and `tristream chaos` to inject faults, which can kill a node and
    /// delete its data. For tests. Off by default.
    #[arg(
        long,
        env = "TRISTREAM_ENABLE_FAULTS",
        value_enum,
        value_name = "on|off",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "on",
        hide_possible_values = true
    )]
    pub(super) enable_faults: Option<Switch>,
    /// Token of at least 16 characters that allows other machines to inject faults. Without a
    /// token, only the node's own machine can inject them.
    #[arg(long, env = "TRISTREAM_FAULT_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    pub(super) fault_token: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Switch {
    #[value(aliases = ["1", "true"])]
    On,
    #[value(aliases = ["0", "false"])]
    Off,
}

impl Switch {
    fn is_on(self) -> bool {
        self == Switch::On
    }
}

impl From<bool> for Switch {
    fn from(on: bool) -> Switch {
        if on { Switch::On } else { Switch::Off }
    }
}

/// A word, or the figures in a file.
fn quotas(text: &str) -> Result<Quotas, String> {
    match text {
        "on" => return Ok(Quotas::On),
        "off" => return Ok(Quotas::Off),
        quotas::AWS => return Ok(Quotas::Full(Figures::default())),
        _ => {}
    }
    let file = std::fs::read_to_string(Path::new(text))
        .map_err(|error| format!("expected on, off, aws or a file of quotas; {text}: {error}"))?;
    let figures: Figures = toml::from_str(&file).map_err(|error| error.to_string())?;
    figures.check()?;
    Ok(Quotas::Full(figures))
}

/// Whole seconds, at least one, from a time such as `90s` or `2h`.
///
/// # Errors
/// A text that says which form is expected.
pub fn seconds(text: &str) -> Result<u64, String> {
    match when::duration(text) {
        Some(time) if time.as_secs() > 0 => Ok(time.as_secs()),
        Some(_) => Err("must be at least one second".to_owned()),
        None => Err("expected a number with s, m, h or d, such as 90s".to_owned()),
    }
}

fn seconds_or_off(text: &str) -> Result<u64, String> {
    if text == "off" { Ok(0) } else { seconds(text).map_err(|why| format!("{why}, or off")) }
}

fn account(text: &str) -> Result<String, String> {
    let account = is_account(text).then(|| text.to_owned());
    account.ok_or_else(|| "an account ID has 12 digits".to_owned())
}

fn region(text: &str) -> Result<String, &'static str> {
    is_region(text).then(|| text.to_owned()).ok_or("expected a region such as eu-west-1")
}

fn kms_endpoint(text: &str) -> Result<String, &'static str> {
    tristream_base::kms::parse_endpoint(text).map(|_| text.to_owned())
}

/// An empty entry allows nothing: it clears a saved list, and compose passes it for a variable that
/// is not set.
fn origin(text: &str) -> Result<String, String> {
    let entry = text.trim().to_owned();
    if !entry.is_empty() {
        Origins::new(std::slice::from_ref(&entry), [])?;
    }
    Ok(entry)
}

/// A flag that was given, and its key and value in `node.toml`.
pub(super) struct Setting {
    pub(super) flag: &'static str,
    pub(super) key: &'static str,
    pub(super) value: toml::Value,
}

impl Tuning {
    /// The flags that express these settings.
    pub(super) fn of(config: &Config) -> Tuning {
        Tuning {
            quotas: Some(config.quotas.clone()),
            account: Some(config.account.clone()),
            region: Some(config.region.clone()),
            allow_origin: Some(config.allow_origins.clone()),
            dedupe: Some(config.deduplicate.into()),
            durability: Some(config.durability),
            kms_endpoint: config.kms_endpoint.clone(),
            http_idle: Some(config.http_idle_seconds),
            repair_after: Some(config.placement.repair_after_seconds),
            balance: Some(config.placement.balance.into()),
            retention_override: config.retention_override_seconds,
            on_demand_window: Some(config.on_demand_window_seconds),
            enable_faults: Some(config.enable_faults.into()),
            fault_token: config.fault_token.clone(),
        }
    }

    /// The entries for `allow_origins`, if the flag was given.
    fn origins(&self) -> Option<Vec<String>> {
        let entries = self.allow_origin.as_ref()?.iter();
        Some(entries.filter(|entry| !entry.is_empty()).cloned().collect())
    }

    /// The flags that were given.
    pub(super) fn given(&self) -> Vec<Setting> {
        let switch = |switch: Switch| toml::Value::Boolean(switch.is_on());
        // The largest TOML integer is 292 billion years.
        let seconds =
            |seconds: u64| toml::Value::Integer(i64::try_from(seconds).unwrap_or(i64::MAX));
        // Booleans, texts and tables of integers are all TOML.
        let quotas = |quotas: &Quotas| toml::Value::try_from(quotas).ok();
        let all = [
            ("--quotas", "quotas", self.quotas.as_ref().and_then(quotas)),
            ("--account", "account", self.account.clone().map(toml::Value::String)),
            ("--region", "region", self.region.clone().map(toml::Value::String)),
            ("--allow-origin", "allow_origins", self.origins().map(toml::Value::from)),
            ("--dedupe", "deduplicate", self.dedupe.map(switch)),
            ("--durability", "durability", self.durability.map(|level| level.name().into())),
            ("--kms-endpoint", "kms_endpoint", self.kms_endpoint.clone().map(toml::Value::String)),
            ("--http-idle", "http_idle_seconds", self.http_idle.map(seconds)),
            ("--repair-after", "placement.repair_after_seconds", self.repair_after.map(seconds)),
            ("--balance", "placement.balance", self.balance.map(switch)),
            (
                "--retention-override",
                "retention_override_seconds",
                self.retention_override.map(seconds),
            ),
            ("--on-demand-window", "on_demand_window_seconds", self.on_demand_window.map(seconds)),
            ("--enable-faults", "enable_faults", self.enable_faults.map(switch)),
            ("--fault-token", "fault_token", self.fault_token.clone().map(toml::Value::String)),
        ];
        let given = all.into_iter().filter_map(|(flag, key, value)| Some((flag, key, value?)));
        given.map(|(flag, key, value)| Setting { flag, key, value }).collect()
    }

    /// The first flag that contradicts `config`, and the value there.
    pub(super) fn contradiction(&self, config: &Config) -> Option<(Setting, Option<toml::Value>)> {
        let known = Tuning::of(config).given();
        self.given().into_iter().find_map(|setting| {
            let stands = known.iter().find(|known| known.key == setting.key);
            let stands = stands.map(|known| known.value.clone());
            (stands.as_ref() != Some(&setting.value)).then_some((setting, stands))
        })
    }

    /// Overrides `config` where flags were given.
    pub(super) fn apply(&self, config: &mut Config) {
        let Tuning { quotas, dedupe, retention_override, on_demand_window, .. } = self;
        let Tuning { enable_faults, fault_token, http_idle, .. } = self;
        config.account = self.account.clone().unwrap_or_else(|| config.account.clone());
        config.region = self.region.clone().unwrap_or_else(|| config.region.clone());
        config.enable_faults = enable_faults.map_or(config.enable_faults, Switch::is_on);
        config.fault_token = fault_token.clone().or(config.fault_token.take());
        if let Some(origins) = self.origins() {
            config.allow_origins = origins;
        }
        if let Some(quotas) = quotas {
            config.quotas = quotas.clone();
        }
        config.deduplicate = dedupe.map_or(config.deduplicate, Switch::is_on);
        config.durability = self.durability.unwrap_or(config.durability);
        config.kms_endpoint = self.kms_endpoint.clone().or(config.kms_endpoint.take());
        config.http_idle_seconds = http_idle.unwrap_or(config.http_idle_seconds);
        let placement = &mut config.placement;
        placement.repair_after_seconds =
            self.repair_after.unwrap_or(placement.repair_after_seconds);
        placement.balance = self.balance.map_or(placement.balance, Switch::is_on);
        config.retention_override_seconds =
            retention_override.or(config.retention_override_seconds);
        config.on_demand_window_seconds =
            on_demand_window.unwrap_or(config.on_demand_window_seconds);
    }

    /// The given flags as lines of `node.toml`.
    pub(super) fn lines(&self) -> String {
        let line = |setting: Setting| format!("{} = {}\n", setting.key, setting.value);
        self.given().into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        assert_eq!(seconds("90s"), Ok(90));
        assert_eq!(seconds("2h"), Ok(7200));
        assert_eq!(seconds("1.5h"), Ok(5400));
        for bad in ["0s", "90", "s", "1M", "-1s", ""] {
            assert!(seconds(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn allowed_origins_are_repeated_listed_or_cleared() {
        use clap::{Args, FromArgMatches};
        let lines = |flags: &[&str]| {
            let command = Tuning::augment_args(clap::Command::new("up").no_binary_name(true));
            let tuning = Tuning::from_arg_matches(&command.try_get_matches_from(flags)?);
            tuning.map(|tuning| tuning.lines())
        };
        let several = lines(&["--allow-origin", "https://a.example, b", "--allow-origin=*"]);
        assert_eq!(several.unwrap(), "allow_origins = [\"https://a.example\", \"b\", \"*\"]\n");
        assert_eq!(lines(&["--allow-origin="]).unwrap(), "allow_origins = []\n");
        let refused = lines(&["--allow-origin=b:80"]).unwrap_err().to_string();
        assert!(refused.contains("a host name without a port"), "{refused}");
    }

    #[test]
    fn what_was_not_given_is_not_written() {
        let tuning =
            Tuning { quotas: Some(Quotas::Off), on_demand_window: Some(60), ..Tuning::default() };
        assert_eq!(tuning.lines(), "quotas = false\non_demand_window_seconds = 60\n");
        assert_eq!(Tuning::default().lines(), "");
    }

    #[test]
    fn figures_come_from_a_file_and_stand_in_a_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("slow.toml");
        let path = path.to_str().expect("UTF-8");
        std::fs::write(path, "write_records_per_second = 100\n[calls_per_second]\nListStreams = 9")
            .expect("written");
        let slow = quotas(path).expect("figures");
        let figures = slow.figures().expect("limits per second");
        assert_eq!((figures.write_records_per_second, figures.read_calls_per_second), (100, 5));
        let tuning = Tuning { quotas: Some(slow.clone()), ..Tuning::default() };
        let lines = tuning.lines();
        assert_eq!(lines.lines().count(), 1, "other keys follow: {lines}");
        let read: toml::Table = toml::from_str(&lines).expect("TOML");
        assert_eq!(read["quotas"].clone().try_into::<Quotas>(), Ok(slow));
        std::fs::write(path, "write_records_per_second = 0").expect("written");
        for bad in [path, "maybe"] {
            assert!(quotas(bad).is_err(), "{bad}");
        }
    }
}
