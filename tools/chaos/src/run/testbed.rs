//! Runs the subscriber and the shared workloads against a real cluster.
//!
//! Invariants: the table and the consumer group are named after the run's stream. A client that
//! lacks a permission is skipped, and no table is created that the key could not delete.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tristream_checker::history::{History, with};
use tristream_cli::endpoints;
use tristream_client::domain::StreamName;
use tristream_client::wire::SubscribeRequest;
use tristream_client::wire::tristream_client::TristreamClient;
use tristream_client::{Client, Connector, NodeChannel, Options};

use crate::cluster::{Node, eventually, zones};
use crate::load::subscriber::{self, Subscriber};
use crate::plan::promises::{GROUP, ITERATORS, TABLE};
use crate::port::{Response, is_denied};
use crate::run::{Load, Run};
use crate::workloads::{
    Attempt, Link, Phase, Silence, Subscription, Testbed, iterators, leases, members,
};

pub(crate) struct Real<'a> {
    run: &'a Run<'a>,
    load: &'a Load,
    pub(crate) phase: Cell<Phase>,
    calls: Cell<usize>,
    has_table: Cell<bool>,
    owed: RefCell<BTreeMap<&'static str, String>>,
    /// The errors with which clients have ended.
    pub(crate) failures: RefCell<Vec<String>>,
}

impl<'a> Real<'a> {
    pub(crate) fn new(run: &'a Run<'a>, load: &'a Load) -> Real<'a> {
        Real {
            run,
            load,
            phase: Phase::Storm.into(),
            calls: Default::default(),
            has_table: Default::default(),
            owed: Default::default(),
            failures: Default::default(),
        }
    }

    /// Runs the clients until it is dropped.
    pub(crate) async fn work(&self, subscriber: anyhow::Result<Subscriber<'_>>) -> ! {
        let seed = self.run.seed;
        let table = async {
            leases::delete(self).await?;
            self.has_table.set(true);
            // The tables would take the calls of an earlier run with this seed for first attempts
            // of the same calls.
            leases::run(rand::random(), self).await
        };
        tokio::join!(
            self.try_out(
                subscriber::NAME,
                Box::pin(async { subscriber?.run(&self.run.observed.history).await })
            ),
            self.try_out(ITERATORS, Box::pin(iterators::run(seed, self))),
            self.try_out(TABLE, Box::pin(table)),
            self.try_out(GROUP, Box::pin(members::run(seed, self))),
        );
        std::future::pending().await
    }

    async fn try_out(&self, name: &'static str, client: impl Future<Output = anyhow::Result<()>>) {
        let why = match client.await {
            Ok(()) => return,
            Err(error) if is_denied(&error) => format!("was skipped: {error:#}"),
            Err(error) if self.run.lacks_majority() => {
                format!("stopped while two zones were out: {error:#}")
            }
            Err(error) => {
                self.failures.borrow_mut().push(format!("the {name} failed: {error:#}"));
                format!("failed: {error:#}")
            }
        };
        self.run.say(&format!("the {name} {why}"));
        self.run.observed.skipped.borrow_mut().insert(name, format!("the {name} {why}"));
    }

    /// Waits until the table was used in every zone, and the group has been handed every record.
    pub(crate) async fn wait_settled(&self) -> anyhow::Result<()> {
        self.phase.set(Phase::Audit);
        self.run.progress.begin("waiting for the consumer group and the lease table");
        eventually(async || {
            let owed = self.owed.borrow();
            let skipped = self.run.observed.skipped.borrow();
            let is_due = |client: &str| match client {
                // At a lower durability, the group may wait for a record that is lost.
                members::GROUP => {
                    !skipped.contains_key(GROUP) && self.run.cluster.durability.is_full()
                }
                _ => !skipped.contains_key(TABLE),
            };
            let due = owed.iter().find(|(client, _)| is_due(client));
            due.map_or(Ok(()), |(_, what)| bail!("{what} has not succeeded"))
        })
        .await
    }

    /// Deletes the table. The consumer and the group are deleted with the stream.
    pub(crate) async fn clean_up(&self) {
        self.run.progress.begin("deleting the lease table");
        let deleted = timeout(Duration::from_secs(15), leases::delete(self));
        if self.has_table.get() && !matches!(deleted.await, Ok(Ok(()))) {
            self.run.say(&format!("the table remains: {}", how_to_delete_table(self.stream())));
        }
    }

    /// The nodes of a zone take turns.
    fn node(&self, zone: usize) -> &Node {
        let nodes = zones(&self.run.cluster.nodes)[zone];
        &nodes[self.calls.replace(self.calls.get() + 1) % nodes.len()]
    }
}

pub(crate) fn how_to_delete_table(stream: &StreamName) -> String {
    format!("call DynamoDB's DeleteTable for {stream} at any node")
}

impl Testbed for Real<'_> {
    /// Every write of unknown outcome makes the rest of a long history harder to judge.
    const TABLE_ATTEMPTS: u32 = u32::MAX;
    const PADS_TABLE: bool = false;

    fn stream(&self) -> &StreamName {
        &self.load.stream
    }

    fn table(&self) -> &str {
        self.stream().as_str()
    }

    fn group(&self) -> &str {
        self.stream().as_str()
    }

    fn phase(&self) -> Phase {
        self.phase.get()
    }

    fn history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        with(&self.run.observed.history, change)
    }

    async fn send(&self, zone: usize, attempt: Attempt<'_>) -> Result<Response, Silence> {
        let Attempt { service, operation, body, invocation, patience } = attempt;
        let port = &self.node(zone).port;
        let mut head = service.operation(operation);
        if let Some(invocation) = invocation {
            head = head.header("amz-sdk-invocation-id", invocation);
        }
        let mut connection = port.connect().await.map_err(|_| Silence::NotConnected)?;
        let begun = port.begin(&mut connection, head, service.scope(), body.to_string());
        let response = timeout(patience, async { Response::read(begun.await?).await }).await;
        response.ok().and_then(Result::ok).ok_or(Silence::Broken)
    }

    async fn subscribe(
        &self,
        zone: usize,
        request: SubscribeRequest,
    ) -> anyhow::Result<Subscription> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.node(zone).peer))?;
        let channel = NodeChannel::lazy(&endpoint, self.run.cluster.client.access().cloned());
        let mut stub = TristreamClient::new(channel).max_decoding_message_size(64 << 20);
        Subscription::begin(stub.subscribe(request)).await
    }

    fn client(&self, link: Link) -> anyhow::Result<Client> {
        let connector = Connector::new(move |address| {
            let link = link.clone();
            async move {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Ok(link.carry(Box::new(stream)))
            }
        });
        // This limit includes the lookup of a name.
        let connect_timeout = Duration::from_secs(3);
        let options = Options { connector: Some(connector), connect_timeout, ..Options::default() };
        let cluster = self.run.cluster;
        Ok(endpoints::connect(&cluster.peers(), options, cluster.client.access().cloned())?)
    }

    /// The cluster may have rate limits, and a shard may expire in a long run.
    fn explains(&self, exception: &str) -> bool {
        let may_have_expired = || self.history(|history| history.is_past_retention(0));
        exception.ends_with("ExceededException")
            || exception == "ResourceNotFoundException" && may_have_expired()
    }

    fn load_factor(&self) -> usize {
        self.load.shape.map_or(1, |shape| shape.factor() as usize)
    }

    fn owe(&self, client: &'static str, what: String) {
        self.owed.borrow_mut().insert(client, what);
    }

    fn settle(&self, client: &'static str) {
        self.owed.borrow_mut().remove(client);
    }
}
