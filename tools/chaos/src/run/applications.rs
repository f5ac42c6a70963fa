//! The clients of `tristream chaos` as applications: where each one connects, and whether and when
//! it was served.

use std::collections::BTreeMap;

use anyhow::ensure;
use tristream_checker::history::{Position, SequenceNumber, with};

use crate::cluster::{Cluster, Node, within};
use crate::load::live::LIVE;
use crate::load::native::Native;
use crate::load::producers::Producers;
use crate::load::raw::Raw;
use crate::load::{PutClient, subscriber};
use crate::port::Port;
use crate::run::Run;
use crate::span::OPEN;

/// Each producer must succeed with so many calls after the last fault, and each reader must get
/// their records.
const CALLS_AFTER: usize = 5;
/// Precedes the name of a node in that of a producer that stays on it.
pub(crate) const AT: &str = "at-";

/// Whether the client that these words begin with uses the endpoint, if there is one.
pub(crate) fn uses_endpoint(words: &str) -> bool {
    words.starts_with("endpoint-") || words.starts_with(subscriber::NAME)
}

impl Cluster {
    /// The node on which a client stays, if it does.
    pub(crate) fn node_of_client(&self, client: &str) -> Option<String> {
        match client {
            subscriber::NAME => self.subscribers_port().1.cloned(),
            _ => client.strip_prefix(AT).map(str::to_owned),
        }
    }

    /// So many producers for each of the [`Self::clients`], such as `native-0` and `native-0/2`.
    pub(crate) fn producers(&self, each: u64) -> anyhow::Result<Vec<(String, Box<dyn PutClient>)>> {
        let mut producers = self.clients()?;
        for number in 2..=each {
            let further = self.clients()?.into_iter();
            producers.extend(further.map(|(name, client)| (format!("{name}/{number}"), client)));
        }
        Ok(producers)
    }

    /// Two native producers, three that use the endpoint, and one on a node of each zone. Without
    /// an endpoint, those three go from node to node, so that retries still reach other nodes.
    fn clients(&self) -> anyhow::Result<Vec<(String, Box<dyn PutClient>)>> {
        let mut clients = Vec::<(String, Box<dyn PutClient>)>::new();
        for number in 0..2 {
            clients.push((format!("native-{number}"), Box::new(Native(self.new_client()?))));
        }
        for number in 0..3 {
            let (name, client) = match &self.endpoint {
                Some(endpoint) => ("endpoint", Raw::like_an_sdk(endpoint.clone())),
                None => {
                    ("http", Raw::new(self.ports(), number * self.nodes.len() / 3, 5).balanced())
                }
            };
            clients.push((format!("{name}-{number}"), Box::new(client)));
        }
        for Node { name, port, .. } in self.first_of_each_zone(1) {
            clients.push((format!("{AT}{name}"), Box::new(Raw::like_an_sdk(port.clone()))));
        }
        Ok(clients)
    }

    /// Where the subscriber connects, and the node on which it then stays.
    pub(crate) fn subscribers_port(&self) -> (&Port, Option<&String>) {
        let Node { port, name, .. } = &self.nodes[0];
        self.endpoint.as_ref().map_or((port, Some(name)), |endpoint| (endpoint, None))
    }
}

impl Run<'_> {
    /// Waits until every single client has been served again.
    pub(crate) async fn wait_served(&self, producers: &Producers) -> anyhow::Result<()> {
        let begun = self.now_ms();
        let can_be_served = |name: &str| self.can_be_served(name);
        self.progress.begin("waiting for every producer to succeed again");
        within(self.served_again_within(), async || {
            let unserved =
                producers.common().log.lock().unserved(begun, CALLS_AFTER, can_be_served);
            ensure!(unserved.is_empty(), "these producers still fail: {}", unserved.join("; "));
            Ok(())
        })
        .await?;

        self.progress.begin("waiting for every reader to catch up");
        let mut lagging = Vec::from_iter(
            self.observed.consumers(self.cluster).chain([LIVE]).filter(|it| can_be_served(it)),
        );
        let mut due = with(&self.observed.history, |history| history.highest_acks());
        let records = with(&self.observed.history, |history| history.records().len());
        loop {
            let before = self.fronts(&lagging, &due);
            let caught_up = within(self.served_again_within(), async || {
                lagging.retain(|reader| !self.has_caught_up(reader, &due));
                ensure!(
                    lagging.is_empty(),
                    "these readers still lack records: {}",
                    lagging.join(", ")
                );
                Ok(())
            });
            let Err(error) = caught_up.await else { return Ok(()) };

            // A large backlog takes longer, but each reader must come closer to its end.
            let now = self.fronts(&lagging, &due);
            if now.iter().any(|(reader, front)| before[reader] == *front) {
                return Err(error);
            }
            self.lower_to_later_records(&mut due, records);
        }
    }

    /// A reader that has a record which was sent after the first `records` has passed all of those.
    /// So an acknowledgment with too high a number cannot keep the run waiting forever.
    fn lower_to_later_records(&self, due: &mut [Position], records: usize) {
        with(&self.observed.history, |history| {
            for (_, later) in history.acks().filter(|(id, _)| id.index() >= records) {
                if let Some(position) = due.iter_mut().find(|it| it.shard == later.shard) {
                    position.number = later.number.min(position.number);
                }
            }
        });
    }

    fn has_caught_up(&self, reader: &str, due: &[Position]) -> bool {
        with(&self.observed.history, |history| {
            if self.cluster.durability.is_full() {
                due.iter()
                    .all(|position| history.front(reader, position.shard) >= Some(position.number))
            } else {
                // After a loss, a reader may be ahead of its shard.
                due.iter().any(|position| history.front(reader, position.shard).is_some())
            }
        })
    }

    /// How far each reader has come in each shard, up to the position that is due there.
    fn fronts<'a>(
        &self,
        readers: &[&'a str],
        due: &[Position],
    ) -> BTreeMap<&'a str, Vec<Option<SequenceNumber>>> {
        with(&self.observed.history, |history| {
            let front =
                |reader, at: &Position| history.front(reader, at.shard).min(Some(at.number));
            readers.iter().map(|it| (*it, due.iter().map(|at| front(it, at)).collect())).collect()
        })
    }

    /// Whether the user's faults leave this client something to connect to.
    pub(super) fn can_be_served(&self, client: &str) -> bool {
        let is_endpoint_out =
            self.observed.monitor.borrow().endpoint_outages().any(|it| it.end == OPEN);
        match self.cluster.node_of_client(client) {
            Some(node) => !self.observed.is_absent(&node),
            None => !(is_endpoint_out && uses_endpoint(client)),
        }
    }
}
