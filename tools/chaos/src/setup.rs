//! What `chaos` and `trial` do before they change anything: they find the cluster, its endpoint and
//! the directory for their files.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::{Instant, sleep};
use tristream_cli::endpoints::{Endpoints, explain};
use tristream_cli::{FaultToken, screen};

use crate::cluster::{Cluster, RECOVERY_LIMIT, within};
use crate::port::Port;

/// The exit status after a signal.
pub(crate) const INTERRUPTED: u8 = 130;
pub(crate) const UNCHANGED: &str = "nothing was changed";
/// A load balancer may take a moment to notice that the nodes have started.
const ENDPOINT_WAIT: Duration = Duration::from_secs(10);
/// The port of the first node of `tristream up`, and that of its endpoint.
const UP_PORTS: (&str, u16) = ("4567", 4560);

/// Waits for a healthy cluster, which accepts faults if the command `injects` any.
pub(crate) async fn connect(
    endpoints: &Endpoints,
    token: &FaultToken,
    injects: bool,
) -> anyhow::Result<Cluster> {
    // A cluster that is starting may not have written its secrets and its token yet.
    let until = Instant::now() + RECOVERY_LIMIT;
    let client = loop {
        let client = endpoints.client()?;
        let Err(error) = client.cluster_status().await else { break client };
        let has_new_secret = client.access().is_none() && endpoints.access()?.is_some();
        let is_final = error.is_denied() && !has_new_secret || Instant::now() >= until;
        let error = explain(error, endpoints);
        ensure!(!is_final, error);
        screen::say(format!("waiting: {error}"));
        sleep(Duration::from_secs(1)).await;
    };
    Cluster::connect_for(client, token.read()?, injects).await
}

/// Gives the cluster the endpoint at this URL, or else that of `tristream up` if it has one.
pub(crate) async fn find_endpoint(
    url: Option<&str>,
    endpoints: &Endpoints,
    cluster: &mut Cluster,
) -> anyhow::Result<()> {
    if let Some(url) = url.filter(|url| !url.is_empty()) {
        let port = Port::at(url).with_context(|| {
            format!(
                "--url must be like http://HOST:4560 or https://HOST, without a path, not {url:?}"
            )
        })?;
        let used = within(ENDPOINT_WAIT, async || cluster.use_endpoint(port.clone()).await).await;
        let advice = if port.is_tls { " (AWS_CA_BUNDLE adds a certificate authority)" } else { "" };
        used.with_context(|| format!("cannot use --url {url}{advice}"))?;
    } else if let Some((host, port)) = cluster.nodes[0].port.address.clone().rsplit_once(':') {
        let usual = (host == "127.0.0.1" && port == UP_PORTS.0).then_some(UP_PORTS.1);
        if let Some(port) = endpoints.saved_endpoint_port().or(usual).filter(|it| *it > 0) {
            // `up` runs without its endpoint if the port is in use.
            let _ = cluster.use_endpoint(Port::from(&format!("{host}:{port}"))).await;
        }
    }
    Ok(())
}

/// TRISTREAM_REPORT_DIR, which it creates, or else the current directory.
pub(crate) fn report_dir() -> anyhow::Result<PathBuf> {
    let dir = PathBuf::from(std::env::var_os("TRISTREAM_REPORT_DIR").unwrap_or_default());
    if !dir.exists() {
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        hand_over(&dir);
    }
    Ok(dir)
}

/// Gives what root has written to the owner of its directory, who in a container is the user of the
/// host.
pub(crate) fn hand_over(path: &Path) {
    let is_roots = path.symlink_metadata().is_ok_and(|file| file.uid() == 0);
    if is_roots && let Ok(dir) = path.with_file_name(".").metadata() {
        // The file is readable in any case.
        let _ = lchown(path, Some(dir.uid()), Some(dir.gid()));
    }
}
