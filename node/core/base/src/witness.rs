//! Detects a data directory that has lost memory: a stale copy, or a second copy that runs beside
//! the original.
//!
//! Every response to a pulse carries a *mark*: the id of the responding process and the number of
//! its newest durable log block. A node remembers the newest mark of each peer. When two nodes
//! connect, each shows the other what it remembers, and each judges itself. Invariant: a node
//! exchanges no Raft message with a peer that remembers more of it than its directory holds. Losing
//! the file of marks causes no false alarm. Must not know Raft.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;

use crate::identity::LockedDirectory;

/// The file of marks in the data directory.
pub const FILE: &str = "marks";
/// How many of its own starts a node remembers.
const STARTS_MAX: usize = 32;
/// How long a witness waits for the outcome of its next pulse, to find out which process responds.
const PULSE_WAIT: Duration = Duration::from_millis(400);

/// A point in the life of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    /// The random id of the process.
    start: u64,
    block: u64,
}

impl From<wire::Mark> for Mark {
    fn from(wire::Mark { start, block }: wire::Mark) -> Mark {
        Mark { start, block }
    }
}

/// What the file holds, as JSON after its CRC-32C.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Marks {
    /// The newest starts on this directory, each with the block that it found, oldest first.
    starts: Vec<Mark>,
    peers: BTreeMap<NodeId, Mark>,
}

impl Marks {
    fn encode(&self) -> String {
        let json = serde_json::to_string(self).unwrap_or_default();
        format!("{:08x} {json}\n", crc32c::crc32c(json.as_bytes()))
    }

    fn decode(bytes: &[u8]) -> Option<Marks> {
        let (crc, json) = std::str::from_utf8(bytes).ok()?.trim_end().split_once(' ')?;
        let is_intact = u32::from_str_radix(crc, 16) == Ok(crc32c::crc32c(json.as_bytes()));
        if is_intact { serde_json::from_str(json).ok() } else { None }
    }

    /// Whether this directory lacks a block that a peer was told of. The process that told it must
    /// have been followed by one that found this block. An unknown process is compared with the
    /// running one.
    fn lack(&self, told: Mark) -> bool {
        let next = match self.starts.iter().position(|known| known.start == told.start) {
            Some(at) => self.starts.get(at + 1),
            None => self.starts.last(),
        };
        next.is_some_and(|next| next.block < told.block)
    }
}

/// Why this node must not take part in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Its directory lacks writes that it had reported as durable.
    Stale,
    /// Another process is running under its id.
    Duplicate,
}

#[derive(Default)]
struct State {
    marks: Marks,
    /// For each peer: when the newest finished pulse was sent, and whether the peer responded to
    /// it.
    pulses: BTreeMap<NodeId, (Instant, bool)>,
    /// Whether the last of the starts is that of this process.
    has_log: bool,
    is_open: bool,
}

/// What this node remembers of its peers and of its own starts. Clones are handles.
#[derive(Clone, Default)]
pub struct Witness {
    start: u64,
    state: Arc<watch::Sender<State>>,
    verdict: Arc<watch::Sender<Option<Verdict>>>,
}

impl Witness {
    /// A witness that remembers nothing, in the process `start`.
    pub fn new(start: u64) -> Witness {
        Witness { start, ..Witness::default() }
    }

    /// Reads the file of marks, if there is one.
    #[boxed]
    pub async fn load(&self, directory: &LockedDirectory) {
        match directory.read(FILE).await.map(|bytes| Marks::decode(&bytes)) {
            Ok(Some(marks)) => self.state.send_modify(|state| state.marks = marks),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(None) | Err(_) => tracing::info!(
                "cannot read the file `{FILE}`: stale peers are not detected until they have responded again"
            ),
        }
    }

    /// The content of the file of marks.
    pub fn encoded(&self) -> String {
        self.state.borrow().marks.encode()
    }

    /// The id of this process.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Notes the newest block that this process found in the log, and judges the `responses` that
    /// peers gave before.
    pub fn open(&self, block: u64, responses: &[wire::ProbeResponse]) -> Result<(), Verdict> {
        self.state.send_modify(|State { marks, has_log, .. }| {
            *has_log = true;
            marks.starts.drain(..marks.starts.len().saturating_sub(STARTS_MAX - 1));
            marks.starts.push(Mark { start: self.start, block });
        });
        responses.iter().try_for_each(|response| self.hear(response))?;
        self.state.send_modify(|state| state.is_open = true);
        Ok(())
    }

    /// Whether this node may exchange Raft messages.
    pub fn is_open(&self) -> bool {
        self.state.borrow().is_open && self.verdict.borrow().is_none()
    }

    /// Judges this node by a peer's response to a probe.
    pub fn hear(&self, response: &wire::ProbeResponse) -> Result<(), Verdict> {
        if response.is_duplicate {
            self.condemn(Verdict::Duplicate);
        }
        self.judge(response.remembered)
    }

    /// Judges this node by what a peer remembers of it. A verdict is final.
    pub fn judge(&self, remembered: Option<wire::Mark>) -> Result<(), Verdict> {
        let lacks =
            |state: &State, mark: wire::Mark| state.has_log && state.marks.lack(mark.into());
        if remembered.is_some_and(|mark| lacks(&self.state.borrow(), mark)) {
            self.condemn(Verdict::Stale);
        }
        self.verdict.borrow().map_or(Ok(()), Err)
    }

    fn condemn(&self, verdict: Verdict) {
        let ignores = [
            planted!(OldFolderVotes),
            planted!(EmptyFolderVotes),
            planted!(ReturnsEmpty),
            planted!(IgnoredFsyncError),
        ]
        .contains(&true);
        self.verdict.send_if_modified(|first| {
            let is_first = first.is_none() && !ignores;
            *first = first.or(is_first.then_some(verdict));
            is_first
        });
    }

    /// Waits for a verdict against this node.
    #[boxed]
    pub async fn verdict(&self) -> Verdict {
        let mut verdicts = self.verdict.subscribe();
        let verdict = verdicts.wait_for(Option::is_some).await.ok().and_then(|verdict| *verdict);
        match verdict {
            Some(verdict) => verdict,
            None => std::future::pending().await,
        }
    }

    /// Notes the outcome of a pulse that was `sent` to a peer: its mark, or `None` without one.
    pub fn pulsed(&self, peer: NodeId, sent: Instant, mark: Option<wire::Mark>) {
        self.state.send_if_modified(|state| {
            let is_newest = state.pulses.get(&peer).is_none_or(|(newest, _)| *newest <= sent);
            if is_newest {
                state.pulses.insert(peer, (sent, mark.is_some()));
                state.marks.peers.extend(mark.map(|mark| (peer, Mark::from(mark))));
            }
            is_newest
        });
    }

    /// Forgets the peers that `is_member` refuses.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.state.send_modify(|state| {
            state.marks.peers.retain(|peer, _| is_member(*peer));
            state.pulses.retain(|peer, _| is_member(*peer));
        });
    }

    /// The newest mark of a peer.
    pub fn remembered(&self, peer: NodeId) -> Option<wire::Mark> {
        let mark = self.state.borrow().marks.peers.get(&peer).copied();
        mark.map(|Mark { start, block }| wire::Mark { start, block })
    }

    /// Whether a process other than `start` runs as `peer`. Only a response to a pulse that is sent
    /// after this call proves that, so no clock or delay can make a node that has restarted look
    /// like a copy.
    #[boxed]
    pub async fn sees_another(&self, peer: NodeId, start: u64) -> bool {
        let is_another = |state: &State| {
            state.pulses.get(&peer).is_some_and(|(_, has_responded)| *has_responded)
                && state.marks.peers.get(&peer).is_some_and(|mark| mark.start != start)
        };
        let now = Instant::now();
        let mut states = self.state.subscribe();
        let is_new = |state: &State| state.pulses.get(&peer).is_some_and(|(sent, _)| *sent > now);
        let settled = states.wait_for(|state| !is_another(state) || is_new(state));
        matches!(timeout(PULSE_WAIT, settled).await, Ok(Ok(state)) if is_another(&state))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn mark(start: u64, block: u64) -> Mark {
        Mark { start, block }
    }

    #[test]
    fn a_directory_is_stale_if_the_start_after_a_mark_found_less() {
        let marks =
            Marks { starts: vec![mark(1, 0), mark(2, 50), mark(3, 90)], ..Marks::default() };
        assert!(!marks.lack(mark(1, 50)));
        assert!(!marks.lack(mark(2, 90)));
        assert!(marks.lack(mark(2, 91)));
        // Blocks that a stale directory wrote by itself do not make up for the lost ones.
        assert!(marks.lack(mark(1, 60)));
        assert!(!marks.lack(mark(3, 1_000)), "the running process");
        assert!(marks.lack(mark(7, 91)), "an unknown process");
        assert!(!marks.lack(mark(7, 90)), "an unknown process");
    }

    #[test]
    fn a_start_that_was_not_saved_causes_no_alarm() {
        let witness = Witness::new(3);
        witness.state.send_modify(|state| state.marks.starts = vec![mark(1, 0)]);
        let remembered = Some(wire::Mark { start: 2, block: 40 });
        let response = wire::ProbeResponse { remembered, ..Default::default() };
        assert_eq!(witness.hear(&response), Ok(()), "the log is not open yet");
        assert_eq!(witness.open(40, &[response]), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_response_to_a_later_pulse_proves_a_duplicate() {
        let witness = Witness::new(1);
        let peer = NodeId(2);
        let original = Some(wire::Mark { start: 7, block: 3 });
        for (next, is_duplicate) in [(original, true), (None, false)] {
            witness.pulsed(peer, Instant::now(), original);
            let pulse = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                witness.pulsed(peer, Instant::now(), next);
            };
            assert_eq!(tokio::join!(witness.sees_another(peer, 8), pulse).0, is_duplicate);
        }
        witness.pulsed(peer, Instant::now(), original);
        assert!(!witness.sees_another(peer, 8).await, "no pulse has finished since");
        assert!(!witness.sees_another(peer, 7).await, "the same process");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(33), ..Default::default() })]

        #[test]
        fn a_damaged_file_never_yields_other_marks(start: u64, block: u64, at: usize, flip in 1..=255u8) {
            let marks = Marks { starts: vec![mark(start, block)], peers: [(NodeId(2), mark(block, start))].into() };
            let mut bytes = marks.encode().into_bytes();
            prop_assert_eq!(Marks::decode(&bytes), Some(marks.clone()));
            let at = at % bytes.len();
            bytes[at] ^= flip;
            prop_assert!(Marks::decode(&bytes).is_none_or(|read| read == marks));
        }
    }
}
