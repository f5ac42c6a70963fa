//! One walk as a process: its environment, what it says, and its end.
//!
//! Invariant: a client reaches nothing but its [`Servers`], whatever it is set to on this machine.
//! Its environment is built from nothing, names the node as the endpoint of every service, and
//! leads to no file of settings.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::time::Instant;

use super::catalog::Client;
use super::kit;
use super::login::Login;
use crate::command;

/// For one walk on a busy machine.
const WALK_LIMIT: Duration = Duration::from_secs(300);
/// Bytes of a client's errors that are kept.
const ERRORS_MAX: u64 = 1 << 20;
/// Lines of them that the report shows.
pub(super) const ERROR_LINES: usize = 12;
/// These programs are too short to profit from the optimizing compiler or a parallel garbage
/// collector. The empty hosts file keeps a client that ignores its endpoint from resolving the name
/// of an AWS service.
const JAVA_OPTIONS: &str =
    "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Djdk.net.hosts.file=/dev/null";

/// What a client may reach, as host:port.
#[derive(Debug)]
pub(super) struct Servers<'a> {
    /// The node.
    pub(super) node: &'a str,
    /// The node's TLS port, if it has one.
    pub(super) tls: Option<&'a str>,
    /// The client's user, if the cluster is secured. The client then gets only the TLS port.
    pub(super) login: Option<&'a Login>,
}

/// What became of a walk.
#[derive(Debug, Default)]
pub(super) struct Walked {
    /// What the client says of itself.
    pub(super) version: String,
    /// Steps that the client does not have, and why.
    pub(super) skipped: Vec<String>,
    /// The step that went wrong, and how.
    pub(super) failure: Option<String>,
    pub(super) took: Duration,
}

impl Walked {
    /// Adds the result of a later check.
    pub(super) fn add(&mut self, checked: anyhow::Result<()>) {
        if let Err(error) = checked {
            let step = self.failure.take().map(|step| step + "\n").unwrap_or_default();
            self.failure = Some(format!("{step}{error:#}"));
        }
    }
}

/// Runs the walk of `client` against a node. `halfway` is called when the walk has put half of its
/// records; the walk goes on when it returns.
pub(super) async fn walk(
    client: &Client,
    servers: &Servers<'_>,
    stream: &str,
    halfway: impl AsyncFnOnce() -> anyhow::Result<()>,
) -> Walked {
    let begun = Instant::now();
    let mut walked = Walked::default();
    let mut step = "start".to_owned();
    let run = run(client, servers, stream, halfway, &mut walked, &mut step);
    let ended = tokio::time::timeout(WALK_LIMIT, run).await;
    let ended = ended.unwrap_or_else(|_| Err(anyhow::anyhow!("not over in time")));
    walked.failure = ended.err().map(|error| format!("{step}: {error:#}"));
    walked.took = begun.elapsed();
    walked
}

async fn run(
    client: &Client,
    servers: &Servers<'_>,
    stream: &str,
    halfway: impl AsyncFnOnce() -> anyhow::Result<()>,
    walked: &mut Walked,
    step: &mut String,
) -> anyhow::Result<()> {
    let home = tempfile::Builder::new().prefix("tristream-walk-").tempdir()?;
    let mut process = command(client, servers, home.path())?;
    process.arg(stream).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = process.kill_on_drop(true).spawn().context("cannot be started")?;
    let mut orders = process.stdin.take().context("no standard input")?;
    let mut said = BufReader::new(process.stdout.take().context("no standard output")?).lines();
    let errors = process.stderr.take().context("no standard error")?;

    let mut complaints = Vec::new();
    let mut errors = errors.take(ERRORS_MAX);
    let listen = async {
        let heard = listen(&mut said, &mut orders, halfway, walked, step).await;
        if heard.is_err() {
            process.start_kill()?;
        }
        heard
    };
    let (heard, _) = tokio::join!(listen, errors.read_to_end(&mut complaints));
    heard?;
    let status = process.wait().await?;
    if !status.success() {
        bail!("{status}: {}", command::tail(&String::from_utf8_lossy(&complaints), ERROR_LINES));
    }
    Ok(())
}

/// Takes what the walk says, until it ends.
async fn listen(
    said: &mut Lines<BufReader<ChildStdout>>,
    orders: &mut ChildStdin,
    halfway: impl AsyncFnOnce() -> anyhow::Result<()>,
    walked: &mut Walked,
    step: &mut String,
) -> anyhow::Result<()> {
    let mut halfway = Some(halfway);
    while let Some(line) = said.next_line().await? {
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("version", version) => walked.version = version.to_owned(),
            ("step", name) => *step = name.to_owned(),
            ("skipped", why) => walked.skipped.push(format!("no {why}")),
            ("halfway", "") => {
                halfway.take().context("it is halfway twice")?().await?;
                orders.write_all(b"\n").await?;
            }
            _ => bail!("it says {line:?}"),
        }
    }
    Ok(())
}

/// The command of the walk, but for the stream's name.
pub(super) fn command(
    client: &Client,
    servers: &Servers<'_>,
    home: &Path,
) -> anyhow::Result<Command> {
    let mut command = match client.kit {
        None => {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(client.walk);
            command
        }
        Some(kit) => {
            let directory = kit::directory(kit);
            let mut command = Command::new(kit::program(&directory, client.walk[0]));
            command.args(&client.walk[1..]).current_dir(directory);
            command
        }
    };
    command.env_clear().envs(environment(servers, home));
    if let Some(path) = std::env::var_os("PATH") {
        command.env("PATH", path);
    }
    Ok(command)
}

fn environment(servers: &Servers<'_>, home: &Path) -> Vec<(&'static str, String)> {
    let home = home.display();
    let tls_url = format!("https://{}", servers.tls.unwrap_or(servers.node));
    let mut variables = vec![
        ("HOME", home.to_string()),
        ("LANG", "C.UTF-8".to_owned()),
        ("AWS_ACCESS_KEY_ID", "test".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "test".to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AWS_DEFAULT_REGION", "us-east-1".to_owned()),
        ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
        ("AWS_CONFIG_FILE", format!("{home}/no-config")),
        ("AWS_SHARED_CREDENTIALS_FILE", format!("{home}/no-credentials")),
        ("AWS_ENDPOINT_URL", format!("http://{}", servers.node)),
        ("JAVA_TOOL_OPTIONS", JAVA_OPTIONS.to_owned()),
        ("WALK_TLS_URL", tls_url.clone()),
    ];
    if let Some(login) = servers.login {
        // A later value replaces an earlier one.
        variables.push(("AWS_ENDPOINT_URL", tls_url));
        variables.extend(login.environment(JAVA_OPTIONS));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runs::client_walks::catalog::{self, Kit};

    const KIT: Kit = Kit { directory: "unit-tests", needs: &[], install: &[] };

    async fn walked(script: &'static str) -> Walked {
        let words: &'static [&'static str] = Vec::leak(vec!["bash", "-c", script]);
        let client = catalog::client("bash", &KIT, words);
        std::fs::create_dir_all(kit::directory(&KIT)).unwrap();
        let servers = Servers { node: "127.0.0.1:9", tls: None, login: None };
        walk(&client, &servers, "s", async || Ok(())).await
    }

    #[tokio::test]
    async fn a_walk_tells_its_version_and_what_it_skipped() {
        let walked = walked("echo version 1.2; echo halfway; read; echo skipped a: b").await;
        assert_eq!((walked.failure, walked.version.as_str()), (None, "1.2"));
        assert_eq!(walked.skipped, ["no a: b"]);
    }

    #[tokio::test]
    async fn a_failure_names_the_step_and_the_reason() {
        let walked = walked("echo step one; echo step two; echo the reason >&2; exit 1").await;
        let failure = walked.failure.unwrap();
        assert!(failure.starts_with("two: "), "{failure}");
        assert!(failure.contains("the reason"), "{failure}");
    }

    #[tokio::test]
    async fn a_client_sees_no_setting_of_this_machine() {
        let walked = walked("echo version $AWS_ENDPOINT_URL $(env | grep -c CARGO)").await;
        assert_eq!(walked.version, "http://127.0.0.1:9 0");
    }
}
