//! `verify`: judges recordings of `tristream put --history` and `tristream tail --history`.
//!
//! Must not know what a promise is.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tristream_checker::recording::{Case, Judgement, Recording, Ruling, Settings};
use tristream_checker::report::Proof;

use super::report;

/// What `--help` adds to the flags.
const HELP: &str = "\
A recording is made with `tristream put STREAM ... --history FILE` and read back with \
`tristream tail STREAM --from trim-horizon --no-follow --history FILE`; one file may hold both, \
and several runs. The order of events within a file is reliable; clocks of different files are \
compared only to tell whether a reader began after an acknowledgement. The exit status is 0 if \
no promise is broken, 1 if one is, 2 if the files are not recordings of one stream.";

#[derive(Args)]
#[command(after_help = HELP)]
pub(super) struct Arguments {
    #[command(flatten)]
    recordings: Recordings,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

// What `verify` and `report` are told.
#[derive(Args)]
pub(super) struct Recordings {
    /// Recordings of one stream.
    #[arg(required = true, value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
    /// The recordings have every put to the stream, so no other record may be there.
    #[arg(long)]
    all_puts: bool,
    /// The retention of the stream, such as 24h, or 90s if the cluster runs with `--retention-override 90s`: older
    /// records may be gone.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = seconds)]
    retention: u64,
    /// Write the page to this file, or a small picture if it ends in `.svg`; by default the first FILE with `.html`.
    #[arg(long, short, value_name = "PAGE")]
    pub(super) output: Option<PathBuf>,
}

impl Recordings {
    pub(super) fn settings(&self) -> Settings {
        Settings { all_puts: self.all_puts, retention: Duration::from_secs(self.retention) }
    }
}

/// Reads a time such as `90s` or `24h`, as the flags of `tristream` have it.
fn seconds(text: &str) -> Result<u64, String> {
    let units = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)];
    let found = units.iter().find_map(|(unit, seconds)| Some((text.strip_suffix(*unit)?, seconds)));
    let digits = found.filter(|(count, _)| count.bytes().all(|byte| byte.is_ascii_digit()));
    let read = digits.and_then(|(count, unit)| count.parse::<u64>().ok()?.checked_mul(*unit));
    read.filter(|time| *time > 0)
        .ok_or_else(|| "a number with s, m, h or d, such as 90s".to_owned())
}

/// Judges the recordings. Gives whether no promise is broken.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let Recordings { files, output, .. } = &arguments.recordings;
    let recording = Recording::read(files)?;
    let judged = recording.judge(&arguments.recordings.settings())?;
    let clean = judged.is_clean();
    let text = if arguments.json {
        let mut json = serde_json::to_value(&judged)?;
        json["clean"] = json!(clean);
        json.to_string()
    } else {
        in_words(&judged)
    };
    writeln!(std::io::stdout(), "{text}")?;
    match report::write(&Proof::new(&recording, &judged), files, output.as_deref()) {
        Err(error) if output.is_some() => return Err(error),
        page => report::mention(page),
    }
    Ok(clean)
}

fn in_words(judged: &Judgement) -> String {
    let Judgement { stream, sent, acked, unknown, foreign, torn_lines, promises, .. } = judged;
    let mut lines = vec![format!(
        "stream {stream}: {sent} records sent, {acked} acked, {unknown} outcomes unknown"
    )];
    if *foreign > 0 {
        lines.push(format!("{foreign} places have records that are in no recording"));
    }
    if *torn_lines > 0 {
        lines.push(format!("{torn_lines} half lines of killed recorders were left out"));
    }
    lines.push(String::new());
    for case in promises {
        lines.extend(case_in_words(case));
    }
    lines.join("\n")
}

fn case_in_words(case: &Case) -> Vec<String> {
    let Case { promise, ruling, checked, broken, note, stories } = case;
    let what = match ruling {
        Ruling::Held => format!("held            {checked} checked"),
        Ruling::Broken => format!("BROKEN          {broken} of {checked} checked"),
        Ruling::NotApplicable => "not applicable ".to_owned(),
    };
    let note = note.as_ref().map(|note| match ruling {
        Ruling::NotApplicable => format!(" {note}"),
        _ => format!("; {note}"),
    });
    let mut lines = vec![format!("{promise:<24}{what}{}", note.unwrap_or_default())];
    lines.extend(stories.iter().flat_map(super::chaos::story_in_words));
    lines
}
