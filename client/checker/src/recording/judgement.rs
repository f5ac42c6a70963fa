//! Judges recordings: which promises apply, whether they held, and which lines each breach is
//! about.
//!
//! Invariant: a promise that a recording cannot show is `NotApplicable`, with the reason, and never
//! `Held`.

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use super::assembly::{Assembly, assemble};
use super::{Place, Recording};
use crate::promises::{self, Verdict};
use tristream_client::recording::{Event, Finding, Note};

/// Most lines of a story; further ones are only counted.
pub(super) const LINES_MAX: usize = 16;
/// Lines about faults in a story: those under way, and the next one.
pub(super) const FAULTS_BEFORE: usize = 4;
pub(super) const FAULTS_AFTER: usize = 2;

/// What the user knows about the recordings.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// They have every put to the stream.
    pub all_puts: bool,
    /// Records are kept at least so long.
    pub retention: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        // The least that Kinesis allows.
        Settings { all_puts: false, retention: Duration::from_secs(24 * 3600) }
    }
}

/// The ruling on a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Ruling {
    /// It held wherever the recordings show it.
    Held,
    /// It was broken.
    Broken,
    /// The recordings do not show it.
    NotApplicable,
}

/// One promise.
#[derive(Clone, Debug, Serialize)]
pub struct Case {
    /// Its name.
    pub promise: &'static str,
    /// The ruling.
    pub ruling: Ruling,
    /// Checks that could have failed.
    pub checked: u64,
    /// Those of them that break it.
    pub broken: u64,
    /// Why it does not apply, or what was not judged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The first breaches.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stories: Vec<Story>,
}

/// A breach, with the lines that show it.
#[derive(Clone, Debug, Serialize)]
pub struct Story {
    /// What is wrong.
    pub what: String,
    /// The lines about it: who sent the record, who got which answer, who read it.
    pub lines: Vec<String>,
}

/// The judgement of all recordings.
#[derive(Clone, Debug, Serialize)]
pub struct Judgement {
    /// The stream.
    pub stream: String,
    /// Records that were sent.
    pub sent: usize,
    /// Those that were acked.
    pub acked: usize,
    /// Attempts of unknown outcome.
    pub unknown: usize,
    /// Places with a record that is in no recording.
    pub foreign: usize,
    /// Incomplete lines of killed recorders.
    pub torn_lines: usize,
    /// The promises.
    pub promises: Vec<Case>,
    /// What the breaches of each are about, in the same order.
    #[serde(skip)]
    pub findings: Vec<Finding>,
}

impl Judgement {
    /// Whether no promise was broken.
    pub fn is_clean(&self) -> bool {
        self.promises.iter().all(|case| case.ruling != Ruling::Broken)
    }
}

/// Judges recordings together. An error says that they are none, or do not belong together.
pub fn judge(paths: &[PathBuf], settings: &Settings) -> anyhow::Result<Judgement> {
    Recording::read(paths)?.judge(settings)
}

impl Recording {
    /// Judges it. An error says that its lines contradict each other.
    pub fn judge(&self, settings: &Settings) -> anyhow::Result<Judgement> {
        let assembly = assemble(self, settings)?;
        let history = &assembly.history;
        let verdicts = promises::judge(history);
        let case = |verdict| rule(verdict, self, &assembly, settings);
        let finding = |verdict: &Verdict| verdict.finding(|id| assembly.name(self, id));
        Ok(Judgement {
            stream: self.stream.clone(),
            sent: history.intents().len(),
            acked: history.acked(),
            unknown: history.unknown(),
            foreign: assembly.foreign,
            torn_lines: self.torn,
            findings: verdicts.iter().map(finding).collect(),
            promises: verdicts.into_iter().map(case).collect(),
        })
    }
}

fn rule(verdict: Verdict, recording: &Recording, assembly: &Assembly, settings: &Settings) -> Case {
    let why_not = why_not(&verdict, assembly, settings);
    let (ruling, note) = match (verdict.broken, why_not) {
        // Something that the recording lacks may explain the breach.
        (_, Some((Excuse::All, why))) => (Ruling::NotApplicable, Some(why)),
        (0, Some((Excuse::Silence, why))) => (Ruling::NotApplicable, Some(why)),
        (0, None) => (Ruling::Held, left_out(&verdict)),
        (_, _) => (Ruling::Broken, left_out(&verdict)),
    };
    let mut stories = Vec::new();
    if ruling == Ruling::Broken {
        let told = verdict.told.into_iter().zip(&verdict.about);
        stories.extend(told.map(|(what, about)| Story {
            what,
            lines: tell(recording, &assembly.lines_about(about)),
        }));
    }
    let Verdict { promise, checked, broken, .. } = verdict;
    Case { promise, ruling, checked, broken, note, stories }
}

/// What a reason not to judge covers.
enum Excuse {
    /// Also a breach, which may be none.
    All,
    /// Only the absence of facts.
    Silence,
}

fn why_not(
    verdict: &Verdict,
    assembly: &Assembly,
    settings: &Settings,
) -> Option<(Excuse, String)> {
    let Assembly { foreign, doubtful, unlisted, .. } = assembly;
    let open = !settings.all_puts;
    let needs_lists = matches!(verdict.promise, "order_per_key" | "ranges_tile");
    if needs_lists && let Some(shard) = unlisted.first() {
        return Some((Excuse::All, format!("no list of shards that has {shard} was recorded")));
    }
    let why = match verdict.promise {
        "no_phantom_records" if open && *foreign > 0 => format!(
            "{foreign} places have records that are in no recording; --all-puts says that there are none"
        ),
        "nothing_stored_twice" if open && *doubtful > 0 => format!(
            "{doubtful} places hold a copy that somebody else may have put; \
             --all-puts says that nobody did"
        ),
        _ if verdict.checked > 0 => return None,
        "acked_records_survive" => "nothing was both acked and then read: record a \
             `tail --from trim-horizon --no-follow` after the puts"
            .to_owned(),
        "order_per_key" => "no two records of the same key were read: repeat some keys, with \
             `put --key` or `put --key-field`"
            .to_owned(),
        "no_phantom_records" | "nothing_stored_twice" => {
            "no record was read: record a `tail --from trim-horizon --no-follow` after the puts"
                .to_owned()
        }
        "ranges_tile" => "no list of shards was recorded".to_owned(),
        _ => "nothing was recorded that could break it".to_owned(),
    };
    Some((Excuse::Silence, why))
}

fn left_out(verdict: &Verdict) -> Option<String> {
    let unjudged = verdict.unjudged;
    (unjudged > 0).then(|| format!("{unjudged} acks came after what was read"))
}

fn tell(recording: &Recording, lines: &[usize]) -> Vec<String> {
    let mut shown: Vec<usize> = lines.iter().take(LINES_MAX).copied().collect();
    shown.extend(faults_near(recording, lines));
    shown.sort_unstable();
    let line = |place: &Place| format!("{}  {place}", recording.at(place));
    let told = shown.iter().map(|number| line(&recording.lines[*number]));
    let more = lines.len().saturating_sub(LINES_MAX);
    told.chain((more > 0).then(|| format!("and {more} more lines"))).collect()
}

/// The faults around the last put of a story, or around its beginning if it has no put.
fn faults_near(recording: &Recording, lines: &[usize]) -> Vec<usize> {
    let event = |number: usize| &recording.lines[number].line.event;
    let is_read = |event: &Event| {
        matches!(event, Event::Reading { .. } | Event::Observed { .. } | Event::ObservedAll { .. })
    };
    let put = lines.iter().rfind(|number| !is_read(event(**number)));
    let Some(moment) = put.or(lines.first()).copied() else { return Vec::new() };
    let is_fault = |number: &usize| matches!(event(*number), Event::Fault { .. });
    let before = (0..moment).rev().filter(is_fault).take(FAULTS_BEFORE);
    // The next election of its shard decides the fate of an acked record.
    let is_undecided = |number: &usize| match (event(moment), event(*number)) {
        (Event::Ok { shard, .. }, Event::Note(Note::Leaders { leaders })) => {
            leaders.get(shard).is_none_or(Option::is_none)
        }
        _ => true,
    };
    let after = (moment..recording.lines.len()).take_while(is_undecided);
    let after = after.filter(is_fault).take(FAULTS_AFTER);
    before.chain(after).collect()
}
