//! The environment that `docker-compose.yml` gives a node, for a process on the loopback.
//!
//! Invariant: only addresses and paths differ from the file, so a variable that is added there
//! applies here too.

use anyhow::Context;

use super::{Cluster, ZONES};
use crate::clusters::binary;

/// The variables of the node in `zone`.
pub(super) fn environment(cluster: &Cluster, zone: &str) -> anyhow::Result<Vec<(String, String)>> {
    let path = binary::workspace_root().join("docker-compose.yml");
    let mut text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let dir = |name: &str| cluster.data_dir().join(name).display().to_string();
    let is_secure = cluster.up_arguments.iter().any(|argument| argument == "--secure");

    for (theirs, ours) in [
        ("/var/lib/tristream-tls", dir("tls")),
        ("/var/lib/tristream-secrets", dir("secrets")),
        ("${TRISTREAM_SECURE:-}", if is_secure { "1" } else { "" }.to_owned()),
        ("/var/lib/tristream", dir(zone)),
        ("0.0.0.0:4567", cluster.kinesis(zone)?),
        ("0.0.0.0:5567", cluster.peer(zone)?),
        ("0.0.0.0:4560", "127.0.0.1:0".to_owned()),
        ("FROM: endpoint", "FROM: 127.0.0.1".to_owned()),
        ("127.0.0.1:${TRISTREAM_ENDPOINT_PORT:-4560}", cluster.kinesis(zone)?),
        ("0.0.0.0:6567", "127.0.0.1:0".to_owned()),
    ] {
        text = text.replace(theirs, &ours);
    }
    for other in ZONES {
        text = text.replace(&format!("{other}:4567"), &cluster.kinesis(other)?);
        text = text.replace(&format!("{other}:5567"), &cluster.peer(other)?);
    }

    let block = text.lines().skip_while(|line| !line.starts_with("x-environment:")).skip(1);
    let block = block.take_while(|line| line.starts_with(' ')).map(str::trim);
    let variable = |line: &str| {
        let (name, value) = line.split_once(": ")?;
        // `${NAME:-}` ends a value, and is empty unless the user sets it.
        let value = value.trim_matches('"').split("${").next()?;
        Some((name.to_owned(), value.to_owned()))
    };
    let shared = block.filter(|line| !line.starts_with('#')).filter_map(variable);
    Ok(shared.chain([("TRISTREAM_AZ".to_owned(), zone.to_owned())]).collect())
}
