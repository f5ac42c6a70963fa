//! The clients of `tristream chaos` as applications: where each one connects, and whether and when
//! it was served.

use std::collections::HashMap;

use anyhow::ensure;
use tristream_checker::history::{Event, History, Position, with};

use crate::cluster::{Cluster, Node, within};
use crate::load::live::{LIVE, NATIVE, POLLER};
use crate::load::native::Native;
use crate::load::producers::{Experience, Producers};
use crate::load::raw::Raw;
use crate::load::{PutClient, subscriber};
use crate::port::Port;
use crate::run::Run;
use crate::span::{OPEN, Span};

/// Each producer must succeed with so many calls after the last fault, and each reader must get
/// their records.
const CALLS_AFTER: usize = 5;
/// Precedes the name of a node in that of a producer that stays on it.
pub(crate) const AT: &str = "at-";

/// Whether the client that these words begin with uses the endpoint, if there is one.
pub(crate) fn uses_endpoint(words: &str) -> bool {
    words.starts_with("endpoint-") || words.starts_with(subscriber::NAME)
}

pub(crate) fn is_producer(client: &str) -> bool {
    ![NATIVE, POLLER, subscriber::NAME].contains(&client)
}

impl Cluster {
    /// Two native producers, three that use the endpoint, and one on a node of each zone. Without
    /// an endpoint, those three go from node to node, so that retries still reach other nodes.
    pub(crate) fn producers(&self) -> anyhow::Result<Vec<(String, Box<dyn PutClient>)>> {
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
            let unserved = producers.unserved(begun, CALLS_AFTER, can_be_served);
            ensure!(unserved.is_empty(), "these producers still fail: {}", unserved.join("; "));
            Ok(())
        })
        .await?;

        self.progress.begin("waiting for every reader to catch up");
        let readers = Vec::from_iter(self.consumers().chain([LIVE]));
        let calm = begun..self.now_ms();
        within(self.served_again_within(), async || {
            let is_due = |wait: &Span| wait.end == OPEN && calm.contains(&wait.start);
            let lags = |reader: &&str| {
                with(&self.history, |all| {
                    if self.cluster.durability.is_full() {
                        deliveries(all, reader).iter().any(is_due)
                    } else {
                        // After a loss, a reader may be ahead of its shard.
                        !all.events().any(|it| matches!(it, Event::Read(by, _) if by == reader))
                    }
                })
            };

            let due = readers.iter().copied().filter(|name| can_be_served(name));
            let unserved = Vec::from_iter(due.filter(lags));
            ensure!(
                unserved.is_empty(),
                "these readers still lack records: {}",
                unserved.join(", ")
            );
            Ok(())
        })
        .await
    }

    /// Whether the user's faults leave this client something to connect to.
    fn can_be_served(&self, client: &str) -> bool {
        let is_endpoint_out = self.monitor.borrow().endpoint_outages().any(|it| it.end == OPEN);
        match self.node_of(client) {
            Some(node) => !self.is_absent(&node),
            None => !(is_endpoint_out && uses_endpoint(client)),
        }
    }

    /// What the producers and the consumers have gone through until now.
    pub(crate) fn experiences(&self, producers: &Producers) -> Vec<Experience> {
        let mut all = producers.experiences();
        let now = self.now_ms();
        all.iter_mut().for_each(|it| it.node = self.node_of(&it.name));
        all.extend(self.consumers().map(|name| {
            let waits = with(&self.history, |history| deliveries(history, name)).into_iter();
            // Nobody can be sent a record that a lower durability has lost.
            let waits = waits.filter(|wait| wait.end < OPEN || self.cluster.durability.is_full());
            let waits = waits.map(|wait| wait.start..wait.end.min(now)).collect();
            let node = self.node_of(name);
            Experience { name: name.to_owned(), node, waits, failures: Vec::new() }
        }));
        all
    }

    /// The node on which a client stays, if it does.
    fn node_of(&self, client: &str) -> Option<String> {
        match client {
            subscriber::NAME => self.cluster.subscribers_port().1.cloned(),
            _ => client.strip_prefix(AT).map(str::to_owned),
        }
    }

    /// The readers whose waits count: the native one, the subscriber unless it was skipped, and the
    /// poller if there is an endpoint.
    fn consumers(&self) -> impl Iterator<Item = &'static str> + use<> {
        let subscriber =
            Some(subscriber::NAME).filter(|name| !self.skipped.borrow().contains_key(name));
        let poller = self.cluster.endpoint.as_ref().map(|_| POLLER);
        [NATIVE].into_iter().chain(subscriber).chain(poller)
    }
}

/// The time from each acknowledgment until a reader got the record, if that was later.
fn deliveries(history: &History, reader: &str) -> Vec<Span> {
    let mut spans = HashMap::<&Position, Span>::new();
    for (at, event) in history.timed() {
        let at = at.as_millis() as u64;
        match event {
            Event::Acked(_, position) => spans.entry(position).or_insert(OPEN..OPEN).start = at,
            Event::Read(by, read) if *by == reader => {
                spans.entry(&read.position).or_insert(OPEN..OPEN).end = at;
            }
            _ => {}
        }
    }
    spans.into_values().filter(|span| !span.is_empty()).collect()
}
