//! Runs a command with a time limit, and ends a run on a signal.
//!
//! Invariant: a command that exceeds its limit is killed and reported, so no test hangs.

use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::clusters::admin::PATIENCE;
use crate::clusters::processes::Cluster;

/// Says that this machine cannot run a test. Cargo would hide what `println!` prints in a test that
/// passes.
pub fn skip(reason: &str) -> std::io::Result<()> {
    std::io::Write::write_all(&mut std::io::stderr(), format!("\nSKIPPED: {reason}\n").as_bytes())
}

/// Runs a client command until it has printed `count` lines.
pub async fn first_lines(
    cluster: &Cluster,
    words: &str,
    count: usize,
) -> anyhow::Result<Vec<String>> {
    let mut child = cluster.tristream(words).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut output = BufReader::new(child.stdout.take().context("no output")?).lines();
    let mut lines = Vec::new();
    while lines.len() < count {
        let line = tokio::time::timeout(PATIENCE, output.next_line()).await.unwrap_or(Ok(None))?;
        lines.push(line.with_context(|| format!("`{words}` printed only {lines:#?}"))?);
    }
    Ok(lines)
}

/// Runs a command to its end and gives status, stdout and stderr. Fails if the command cannot start
/// or exceeds `limit`, but not for a non-zero exit status.
pub async fn output(command: &mut Command, limit: Duration) -> anyhow::Result<Output> {
    let shown = show(command);
    command.stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(limit, command.output()).await {
        Ok(output) => output.with_context(|| format!("cannot run {shown}")),
        Err(_) => bail!("{shown} did not end within {} s", limit.as_secs()),
    }
}

/// Runs a command to its end and gives stdout. A non-zero exit status is an error that has stderr.
pub async fn stdout(command: &mut Command, limit: Duration) -> anyhow::Result<String> {
    let shown = show(command);
    let output = output(command, limit).await?;
    if !output.status.success() {
        bail!(
            "{shown} ended with {}: {}",
            output.status,
            tail(&String::from_utf8_lossy(&output.stderr), 20)
        );
    }
    String::from_utf8(output.stdout).with_context(|| format!("{shown} printed no UTF-8"))
}

/// Runs `work` until SIGINT or SIGTERM arrives. It is then dropped, which ends the nodes that it
/// started.
pub async fn interruptible<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => bail!("interrupted; the nodes are ended"),
        _ = terminate.recv() => bail!("terminated; the nodes are ended"),
    }
}

/// Whether a program of this name is on the path.
pub fn is_installed(program: &str) -> bool {
    std::env::var_os("PATH").is_some_and(|path| {
        std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
    })
}

/// The last `lines` lines.
pub fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.trim_end().lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

fn show(command: &Command) -> String {
    let command = command.as_std();
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|arg| arg.to_string_lossy().into_owned()));
    let mut shown = words.join(" ");
    if shown.len() > 200 {
        shown = shown.chars().take(200).collect::<String>() + " ...";
    }
    format!("`{shown}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_that_hangs_is_ended() {
        let refused = output(Command::new("sleep").arg("600"), Duration::from_millis(50)).await;
        assert!(refused.unwrap_err().to_string().contains("did not end within"));
    }

    #[tokio::test]
    async fn a_failing_command_tells_why() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo the reason >&2; exit 3"]);
        let refused = stdout(&mut command, Duration::from_secs(30)).await.unwrap_err().to_string();
        assert!(refused.contains("the reason"), "{refused}");
    }
}
