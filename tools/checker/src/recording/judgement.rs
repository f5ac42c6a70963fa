//! Judges recordings: which promises apply, whether they held, and which lines each breach is
//! about.
//!
//! Invariant: a promise that a recording cannot show is `NotApplicable`, with the reason, and never
//! `Held`.

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use tristream_client::domain::Durability;
use tristream_client::recording::{Finding, Note};

use super::Recording;
use super::matching::Unexplained;
use crate::history::{Fact, History, Name, Set};
use crate::losses;
use crate::promises::{self, Verdict};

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
    Ok(Recording::read(paths)?.judge(settings))
}

impl Recording {
    /// Judges it.
    pub fn judge(&mut self, settings: &Settings) -> Judgement {
        self.history.assume(settings.all_puts, settings.retention);

        // Below full durability, a lost record breaks one promise only, as in the run itself.
        let durability = self.lowered_durability().unwrap_or_default();
        let verdicts = losses::verdicts(&mut self.history, durability, promises::judge);

        let history = &self.history;
        let case = |verdict| rule(verdict, self, settings);
        let finding = |verdict: &Verdict| verdict.finding(|id| history.name(id));
        Judgement {
            stream: self.stream.clone(),
            sent: history.records().len(),
            acked: history.acked(),
            unknown: history.unknown(),
            foreign: self.unexplained.foreign,
            torn_lines: self.torn,
            findings: verdicts.iter().map(finding).collect(),
            promises: verdicts.into_iter().map(case).collect(),
        }
    }

    fn lowered_durability(&self) -> Option<Durability> {
        let mut noted = self.history.asides().iter().filter_map(|aside| match &aside.note {
            Note::Durability { durability } => durability.parse::<Durability>().ok(),
            _ => None,
        });
        noted.find(|level| !level.is_full())
    }
}

fn rule(verdict: Verdict, recording: &Recording, settings: &Settings) -> Case {
    let why_not = why_not(&verdict, recording, settings);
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
        stories.extend(told.map(|(what, about)| Story { what, lines: recording.tell(about) }));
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
    recording: &Recording,
    settings: &Settings,
) -> Option<(Excuse, String)> {
    let Unexplained { foreign, doubtful } = &recording.unexplained;
    let open = !settings.all_puts;
    let needs_lists = matches!(verdict.promise, "order_per_key" | "ranges_tile");
    if needs_lists && let Some(shard) = unlisted(&recording.history) {
        return Some((Excuse::All, format!("no list of shards that has {shard} was recorded")));
    }

    // The KPL gives all aggregates one key, and chooses their shards by explicit hash keys.
    let history = &recording.history;
    let chooses_shards = || history.ids().any(|id| history.intent(id).hash.is_some());
    if verdict.promise == "order_per_key" && recording.testimony.is_some() && chooses_shards() {
        return Some((Excuse::All, "explicit hash keys have chosen the shards".to_owned()));
    }

    // A trial has no such flag.
    let advice = |claim| match recording.testimony {
        Some(_) => String::new(),
        None => format!("; --all-puts says that {claim}"),
    };
    let why = match verdict.promise {
        "no_phantom_records" if open && *foreign > 0 => format!(
            "{foreign} places have records that are in no recording{}",
            advice("there are none")
        ),
        "nothing_stored_twice" if open && *doubtful > 0 => format!(
            "{doubtful} places hold a copy that somebody else may have put{}",
            advice("nobody did")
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

/// The first shard that has records and is on no list.
fn unlisted(history: &History) -> Option<Name> {
    let listed: Set<Name> =
        history.listings().iter().flatten().map(|seen| Name::of(&seen.shard)).collect();
    let used = history.facts().filter_map(|fact| match fact {
        Fact::Acked(_, place) => Some(history[place].shard),
        Fact::Read(_, seen) => Some(history.position(seen).shard),
        _ => None,
    });
    used.filter(|shard| !listed.contains(shard)).min()
}
