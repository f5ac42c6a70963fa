//! What the timed commands and jobs share: their input, and the time and memory of a process.

use std::fmt::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::{Figures, SETUP_LIMIT};

/// The file that [`write_input`] writes.
pub(super) const INPUT: &str = "lines.jsonl";
/// The command that puts it.
pub(super) const PUT: &str = "put s --file lines.jsonl";

const SAMPLE_PAUSE: Duration = Duration::from_millis(5);

/// How long a process took, and the peak of its memory.
pub(super) struct Timing {
    pub(super) took: Duration,
    pub(super) memory_mib: f64,
}

impl Timing {
    /// `size` counts the records or shards that the process has handled.
    pub(super) fn figures(&self, size: u32) -> Figures {
        Figures {
            records_per_second: f64::from(size) / self.took.as_secs_f64(),
            p50_ms: self.took.as_secs_f64() * 1e3,
            memory_mib: self.memory_mib,
            ..Figures::default()
        }
    }
}

/// Writes JSON objects of 50 bytes into this directory, one to a line.
pub(super) fn write_input(dir: &Path, records: u32) -> anyhow::Result<()> {
    let mut text = String::new();
    for number in 0..records {
        let city = number % 97;
        let amount = 1_000 + number % 8_191;
        writeln!(text, r#"{{"id":"order-{number:09}","city":"c{city:02}","amount":{amount}}}"#)?;
    }
    Ok(std::fs::write(dir.join(INPUT), text)?)
}

/// Runs a command to its end.
pub(super) async fn time(command: &mut Command) -> anyhow::Result<Timing> {
    let begun = Instant::now();
    let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let pid = child.id().context("it has no process")?;

    let mut ending = std::pin::pin!(child.wait_with_output());
    let mut memory_mib = 0.0;
    let output = loop {
        if let Ok(output) = timeout(SAMPLE_PAUSE, &mut ending).await {
            break output?;
        }
        ensure!(begun.elapsed() < SETUP_LIMIT, "it has not ended");
        memory_mib = peak_mib(pid).unwrap_or(memory_mib);
    };

    ensure!(output.status.success(), "it failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(Timing { took: begun.elapsed(), memory_mib })
}

/// The peak of a running process's resident memory.
pub(super) fn peak_mib(pid: u32) -> anyhow::Result<f64> {
    let kib = field(&format!("/proc/{pid}/status"), "VmHWM:")?;
    Ok(kib as f64 / 1024.0)
}

/// The number after a name in a file of `/proc`.
pub(super) fn field(path: &str, name: &str) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(path)?;
    let value = text.split_whitespace().skip_while(|word| *word != name).nth(1);
    Ok(value.with_context(|| format!("{path} has no {name}"))?.parse()?)
}
