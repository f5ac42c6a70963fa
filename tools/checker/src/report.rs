//! The proof of a run: its recording and judgement, reduced to what a page or a picture shows.
//!
//! Invariants: it shows only what was recorded, so an older recording has fewer lanes; times are
//! milliseconds since the earliest line; what a recording says is text and never markup. Must not
//! know how the run came about.
//!
//! | part | file |
//! |---|---|
//! | what ran, and how to repeat it | `report/head.rs` |
//! | each promise in words, and the sentence on top | `report/verdicts.rs`, `report/wording.rs` |
//! | the steps that show a breach | `report/story.rs` |
//! | the replicas' logs around the first lost record | `report/logs.rs`, `report/picture/logs.rs` |
//! | one key as intended, stored and processed | `report/picture/rows.rs` |
//! | who watched the nodes when, and their faults | `report/nodes.rs`, `report/fault_count.rs` |
//! | shards from birth to close, and their leaders | `report/shards.rs` |
//! | the four parts below together, also of a run in rounds | `report/traffic.rs` |
//! | the calls of each producer; times without acks | `report/calls.rs`; `report/calls/gaps.rs` |
//! | how long each put took | `report/latency.rs` |
//! | rates and percentiles, by fault and over time | `report/costs.rs` |
//! | how far each reader is behind | `report/readers.rs` |
//! | changes of health, and elections | `report/reasons.rs` |
//! | two runs side by side | `report/comparison.rs` |
//! | one HTML file, of the scripts in `report/page/` | `report/page.rs` |
//! | a small SVG picture | `report/picture.rs` |

mod calls;
mod comparison;
mod costs;
mod fault_count;
mod head;
mod latency;
mod logs;
mod nodes;
mod page;
mod picture;
mod readers;
mod reasons;
mod shards;
mod story;
#[cfg(test)]
mod tests;
mod timeline;
mod traffic;
mod verdicts;
mod window;
mod wording;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::recording::trial::{Terms, Trial};
use crate::recording::{Judgement, Recording};

pub use comparison::Comparison;
pub use costs::{Costs, LIGHT_LOAD};
pub use fault_count::SLOW_PERIOD;
pub use page::is_page;
use timeline::Timeline;
pub(crate) use traffic::Meter;

/// All that is shown of a run.
#[derive(Debug, Serialize)]
pub struct Proof {
    /// How the run went, in one sentence.
    pub verdict: String,
    /// Whether no promise is broken and nothing else failed.
    pub clean: bool,
    /// The verdict on the application, if one has written some of the lines.
    pub application: Option<Trial>,
    /// What each fault cost the clients.
    pub costs: Costs,
    cost_table: costs::Table,
    steps: Vec<costs::Step>,
    #[serde(flatten)]
    reasons: reasons::Reasons,
    length: u64,
    head: head::Head,
    promises: Vec<verdicts::Promise>,
    #[serde(flatten)]
    nodes: nodes::Nodes,
    shards: Vec<shards::Shard>,
    #[serde(flatten)]
    calls: calls::Calls,
    latencies: Vec<latency::Put>,
    readers: Vec<readers::Reader>,
    #[serde(skip)]
    logs: Option<logs::Logs>,
}

impl Proof {
    /// Of a recording and its judgement.
    pub fn new(recording: &Recording, judgement: &Judgement) -> Proof {
        let terms = Terms { accepts_unfinished: true, ..Terms::default() };
        Proof::demanding(recording, judgement, &terms)
    }

    /// The same. An application is judged by these terms.
    pub fn demanding(recording: &Recording, judgement: &Judgement, terms: &Terms) -> Proof {
        let run = Timeline::of_recording(recording);
        let nodes = nodes::Nodes::of(&run);
        let shards = shards::of(&run, &nodes);

        let mut promises = verdicts::of(&run, judgement);
        let survival = promises.iter().find(|it| it.finding.promise == wording::SURVIVE);
        let logs = survival.and_then(|it| logs::Logs::of(&it.finding, &run));
        for promise in &mut promises {
            let logs =
                if promise.finding.promise == wording::SURVIVE { logs.as_ref() } else { None };
            let acker = logs.map(|logs| logs.before.leader.as_str());
            promise.story = story::of(&promise.finding, acker, &run, &nodes, &shards);
        }

        let head = head::Head::of(&run, recording.began_ms, judgement);
        let faults = fault_count::of(&run, &nodes.faults);
        let mut verdict = verdicts::sentence(&promises, &head, faults);
        let mut clean =
            head.failures.is_empty() && !promises.iter().any(verdicts::Promise::is_broken);

        if clean && recording.is_cut_off() {
            verdict = "Not proven: the recording is cut off before the end of its run.".to_owned();
            clean = false;
        }

        let application = Trial::of(recording, judgement, terms);
        if let Some(trial) = &application {
            if clean && head.acked == 0 {
                verdict = "No acknowledgment was recorded, so losses were not tested.".to_owned();
            } else if clean && trial.unconfirmed > 0 {
                let left =
                    wording::counted(trial.unconfirmed as u64, "acked [record was|records were]");
                verdict = format!("Not proven: {left} not read back by a `tail`.");
            } else if clean && trial.copies > 0 {
                let copies = wording::counted(trial.copies as u64, "extra [copy|copies]");
                verdict = format!(
                    "Every tested promise held: resending stored {copies}, which consumers must skip."
                );
            }
            verdict = verdicts::blame(trial, &promises, &verdict);
            if head.turned_down && promises.iter().any(verdicts::Promise::is_loss) {
                verdict += " The remedy is the durability quorum-fsync.";
            }
            clean &= trial.mistakes.is_empty() && trial.unfinished.is_empty();
        }

        let accused = verdicts::accused(&promises);
        let traffic::Traffic { mut costs, steps, calls, latencies, readers } =
            traffic::Traffic::of(&run, &nodes, &accused);
        costs.add_effects(&run);

        Proof {
            verdict,
            clean,
            application,
            cost_table: costs.table_with_effects(),
            costs,
            steps,
            reasons: reasons::Reasons::of(&run, &nodes, &shards),
            length: run.length,
            head,
            promises,
            nodes,
            shards,
            calls,
            latencies,
            readers,
            logs,
        }
    }

    /// Writes the page, or the picture if the name ends in `.svg`.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let is_picture = path.extension().is_some_and(|end| end.eq_ignore_ascii_case("svg"));
        let text = if is_picture { picture::svg(self) } else { page::html(self)? };

        // The page quotes the keys and data of violations.
        let mode = if is_picture { 0o666 } else { 0o600 };
        let file = File::options().write(true).create(true).truncate(true).mode(mode).open(path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.with_context(|| format!("cannot write {}", path.display()))
    }
}

/// A stretch of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Span {
    from: u64,
    to: u64,
}

impl Span {
    fn length(self) -> u64 {
        self.to.saturating_sub(self.from)
    }

    fn touches(self, other: Span) -> bool {
        self.from <= other.to && other.from <= self.to
    }

    fn covers(self, other: Span) -> bool {
        self.from <= other.from && other.to <= self.to
    }

    /// The part that both have, if it has a length.
    fn within(self, other: Span) -> Option<Span> {
        let from = self.from.max(other.from);
        let to = self.to.min(other.to);
        (from < to).then_some(Span { from, to })
    }
}
