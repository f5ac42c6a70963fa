//! The head of a proof: what ran, how to repeat it, and what the run said of itself.
//!
//! Must not judge.

use serde::Serialize;
use tristream_client::recording::{Loss, Note, Rounds, Run, Shortest};

use super::Timeline;
use crate::recording::Judgement;

/// Recorders whose commands are shown.
const RUNS_MAX: usize = 6;
/// Records that are named of each loss.
const RECORDS_MAX: usize = 200;
/// The only durability under which every promise is made.
const FULL_DURABILITY: &str = "quorum-fsync";

#[derive(Debug, Default, Serialize)]
pub(super) struct Head {
    stream: String,
    /// Milliseconds since 1970.
    began: u64,
    pub(super) runs: Vec<Run>,
    more_runs: usize,
    /// As text, since a script would round it.
    pub(super) seed: Option<String>,
    pub(super) durability: Option<String>,
    /// The durability is less than the full one, or was so at some time.
    pub(super) turned_down: bool,
    pub(super) zone_delay_ms: u64,
    pub(super) acked: usize,
    unknown: usize,
    /// When each begins, and its name.
    phases: Vec<(u64, String)>,
    pub(super) failures: Vec<String>,
    losses: Vec<Loss>,
    shortest: Option<Shortest>,
    /// Set if the run was checked in rounds.
    excerpt: Option<Excerpt>,
}

/// How much of a long run its recording has.
#[derive(Debug, Serialize)]
struct Excerpt {
    rounds: usize,
    /// The acked records of the recording.
    acked: usize,
    earlier_faults: usize,
}

impl Head {
    pub(super) fn of(run: &Timeline<'_>, began: u64, judgement: &Judgement) -> Head {
        let mut head = Head {
            stream: judgement.stream.clone(),
            began,
            acked: judgement.acked,
            unknown: judgement.unknown,
            ..Head::default()
        };
        for (at, _, note) in run.notes() {
            match note {
                Note::Run(_) if head.runs.len() == RUNS_MAX => head.more_runs += 1,
                Note::Run(run) => head.runs.push(without_data(run)),
                Note::Durability { durability } if !head.turned_down => {
                    head.turned_down = durability != FULL_DURABILITY;
                    head.durability = Some(durability.clone());
                }
                Note::ZoneDelay { ms } => head.zone_delay_ms = *ms,
                Note::Phase { name } => head.phases.push((at, name.clone())),
                Note::Failed { what } => head.failures.push(what.clone()),
                Note::Lost(loss) => head.losses.push(loss.clone()),
                Note::Shortest(shortest) => head.shortest = Some(shortest.clone()),
                Note::Rounds(whole) => {
                    let Rounds { rounds, earlier_faults, acked, unknown, .. } = **whole;
                    head.excerpt = Some(Excerpt { rounds, acked: judgement.acked, earlier_faults });
                    head.acked = acked;
                    head.unknown = unknown;
                }
                _ => {}
            }
        }
        head.losses.iter_mut().for_each(|loss| loss.records.truncate(RECORDS_MAX));
        head.seed = head.runs.iter().find_map(|run| run.seed).map(|seed| seed.to_string());
        head
    }
}

/// The arguments of `put` can be a record's data and key, and a report is made to be shared.
fn without_data(run: &Run) -> Run {
    let mut shown = run.clone();
    if run.kind == "put" {
        shown.command = "tristream put …".to_owned();
    }
    shown
}
