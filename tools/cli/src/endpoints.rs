//! `--endpoint`, which all client commands share, and the advice that they add to errors.

mod access;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use tristream_client::{Access, Client, Error, Options};

use tristream_proto::domain::Effect;

pub(super) use self::access::{root_access, root_key};

/// The peer ports of `tristream up`.
pub(crate) const DEFAULT: &str = "127.0.0.1:5567,127.0.0.1:5568,127.0.0.1:5569";
/// Deadline of commands that only show something, such as `status`.
const PICTURE_MAX: Duration = Duration::from_secs(4);
/// The same if an endpoint is a host name, whose lookup may take seconds.
const PICTURE_WITH_LOOKUP_MAX: Duration = Duration::from_secs(10);

/// Addresses of the cluster, and the access to it.
#[derive(Clone, Debug, clap::Args)]
pub struct Endpoints {
    /// Address (host:port) of a node's peer port. Repeat the flag, or separate addresses with
    /// commas; one running node is enough.
    #[arg(
        long = "endpoint",
        env = "TRISTREAM_ENDPOINTS",
        value_delimiter = ',',
        default_value = DEFAULT,
        global = true
    )]
    pub endpoints: Vec<String>,
    #[command(flatten)]
    flags: access::Flags,
}

impl Endpoints {
    /// A client with the default deadline, which outlasts a failover.
    pub fn client(&self) -> anyhow::Result<Client> {
        self.connect(Options::default())
    }

    /// A client with a short deadline.
    pub(super) fn quick_client(&self) -> anyhow::Result<Client> {
        self.connect(Options { deadline: self.quick_deadline(), ..Options::default() })
    }

    /// A client for calls that take a node up to `time`.
    pub(super) fn patient_client(&self, time: Duration) -> anyhow::Result<Client> {
        self.connect(Options { deadline: time, ..Options::default() })
    }

    /// The deadline of [`quick_client`](Self::quick_client).
    pub(super) fn quick_deadline(&self) -> Duration {
        let is_name = |endpoint: &String| endpoint.parse::<SocketAddr>().is_err();
        if self.endpoints.iter().any(is_name) { PICTURE_WITH_LOOKUP_MAX } else { PICTURE_MAX }
    }

    fn connect(&self, options: Options) -> anyhow::Result<Client> {
        connect(&self.endpoints, options, self.access()?).map_err(|error| explain(error, self))
    }
}

/// A client that uses TLS if there is an `access`.
pub fn connect(
    addresses: &[String],
    options: Options,
    access: Option<Access>,
) -> Result<Client, Error> {
    match access {
        Some(access) => Client::connect_secure(addresses, options, access),
        None => Client::connect(addresses, options),
    }
}

/// Adds advice to an error: what the user can do next.
pub fn explain(error: Error, endpoints: &Endpoints) -> anyhow::Error {
    let advice = match &error {
        Error::Denied(_) | Error::Unreachable { is_untrusted: true, .. } => {
            endpoints.access_advice()
        }
        Error::Unreachable { .. } => format!(
            "is a cluster running at {}? Start one with `tristream up`, or specify yours with \
             --endpoint",
            endpoints.endpoints.join(", ")
        ),
        // The causes are many, and both the message and the status name them.
        Error::Unavailable(_) | Error::StorageFull(_) => "see `tristream status`".to_owned(),
        Error::StreamNotFound(_) => {
            "see `tristream stream list`, or create it with `tristream stream create NAME`"
                .to_owned()
        }
        Error::AlreadyExists(_) => "choose another name, or delete that stream first".to_owned(),
        Error::NotActive(_) => {
            "see `tristream stream list`, and try again when it is ACTIVE".to_owned()
        }
        Error::LimitExceeded(_) => "use fewer shards, or delete a stream".to_owned(),
        Error::Throttled(_) => "send more slowly, or use more shards".to_owned(),
        Error::Protocol(_) => "do the nodes run the same version as this binary?".to_owned(),
        Error::Unknown(_) => "check whether it took effect before you repeat it".to_owned(),
        Error::Invalid(_) | Error::Untimely(_) | Error::NotLeader { .. } | Error::StaleMap(_) => {
            return anyhow!(error);
        }
    };
    anyhow!("{error} ({advice})")
}

/// Like [`explain`], for `tristream status`, which must not refer to itself.
pub(super) fn explain_status(error: Error, endpoints: &Endpoints) -> anyhow::Error {
    match error {
        Error::Unavailable(_) => {
            anyhow!("{error} (see /readyz on each node's Kinesis port, and its log)")
        }
        error => explain(error, endpoints),
    }
}

/// Whether the cluster of `tristream up` in this directory reports groups without a majority.
pub async fn up_has_outage(dir: &Path) -> bool {
    let defaults = Vec::from_iter(DEFAULT.split(',').map(str::to_owned));
    let endpoints = Endpoints { endpoints: defaults, flags: Default::default() };
    let Ok(client) = endpoints.within_up(dir).client() else { return false };
    client.cluster_status().await.is_ok_and(|status| !status.outages.is_empty())
}

/// Whether a record that was not acked may be stored, in words.
pub(super) fn fate(error: &Error) -> &'static str {
    match error.effect() {
        Effect::None => "not stored",
        Effect::Unknown => "may be stored",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_command_outlasts_a_slow_lookup_but_waits_for_none_without_a_name() {
        let deadline = |endpoint: &str| {
            Endpoints { endpoints: vec![endpoint.to_owned()], flags: Default::default() }
                .quick_deadline()
        };
        let lookup = Duration::from_secs(5);
        assert!(deadline("node-a.example:5567") > lookup);
        assert!(deadline("[::1]:5567") < lookup);
    }
}
