//! `tls.toml`: the TLS port that `tristream up` gives a node, beside the `node.toml` of the node.
//!
//! Invariant: what `node.toml` says of TLS wins. It is a file of its own because an older binary
//! refuses a `node.toml` with keys that it does not know.

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tristream_cli::durable;
use tristream_server::config::Config;

pub(super) const NAME: &str = "tls.toml";
const HEAD: &str = "# The TLS port of this node, written by `tristream up`. It applies unless `node.toml` has \
     these keys.\n";

/// The keys, as in `node.toml`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TlsFile {
    pub(super) tls_listen: String,
    pub(super) tls_certificate: PathBuf,
    pub(super) tls_key: PathBuf,
}

impl TlsFile {
    /// Writes the file into the directory of a node.
    pub(super) fn write(&self, directory: &Path) -> anyhow::Result<()> {
        let text = HEAD.to_owned() + &toml::to_string(self)?;
        durable::write(&directory.join(NAME), text.as_bytes(), 0o666)
    }
}

/// Adds the port to the settings of the node in `folder`, if there is a file. The node can do
/// without that port.
pub(super) fn add(directory: &Path, config: &mut Config) -> anyhow::Result<()> {
    let path = directory.join(NAME);
    let Some(text) = durable::read(&path)? else { return Ok(()) };
    let file: TlsFile =
        toml::from_str(&text).with_context(|| format!("bad settings in {}", path.display()))?;
    config.tls_listen = Some(file.tls_listen);
    config.tls_certificate = Some(file.tls_certificate);
    config.tls_key = Some(file.tls_key);
    config.tls_is_optional = true;
    Ok(())
}
