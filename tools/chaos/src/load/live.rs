//! Readers that follow a stream during a run, while it grows and is resharded.
//!
//! Invariant: as in the KCL, a shard is read once all of its parents have been read to their ends.

use std::time::Duration;

use anyhow::Context;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tristream_checker::history::{Shared, Tip, with};
use tristream_client::domain::{Retry, StreamName};
use tristream_client::{Client, Start};
use tristream_http::Connection;

use super::native;
use super::page::{Children, Page};
use super::reading::{follow_all, iterator_after, shards};
use crate::port::{Port, Response, operation};

/// Between two calls for a shard.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest further pause after a throttle. It is random, so that readers share the quota of a
/// shard.
const THROTTLE_PAUSE: Duration = Duration::from_secs(1);
/// A reader of more shards calls less often, so that it does not saturate the nodes.
const SHARDS_PER_PAUSE: usize = 32;
/// After a page of this size, more records are likely to wait.
const LARGE_PAGE_BYTES: usize = 1 << 20;
/// The name of the reader that polls with GetRecords.
pub const LIVE: &str = "live";
/// The name of the one that does so through the endpoint.
pub(crate) const POLLER: &str = "endpoint-poller";
/// The name of the reader that uses the native client.
pub(crate) const NATIVE: &str = "live-native";

/// Readers at work.
pub struct Live(JoinSet<anyhow::Result<()>>);

impl Live {
    pub(crate) const READERS: [&str; 2] = [LIVE, NATIVE];

    /// Begins to poll at the oldest records of a stream that has not been resharded.
    pub async fn start(
        ports: impl IntoIterator<Item: Into<Port>>,
        stream: &str,
        history: &Shared,
    ) -> anyhow::Result<Live> {
        let mut live = Live(JoinSet::new());
        live.add_poller(LIVE, ports.into_iter().map(Into::into).collect(), stream, history).await?;
        Ok(live)
    }

    /// Adds a reader that polls at these ports.
    pub(crate) async fn add_poller(
        &mut self,
        name: &'static str,
        ports: Vec<Port>,
        stream: &str,
        history: &Shared,
    ) -> anyhow::Result<()> {
        let roots = shards(ports.first().context("there is no node")?, stream).await?;
        let pause = PAUSE * u32::try_from(roots.len().div_ceil(SHARDS_PER_PAUSE))?;
        let poller =
            Poller { name, ports, stream: stream.to_owned(), pause, history: history.clone() };
        self.0.spawn(poller.run(roots.into_iter().map(|root| root.shard).collect()));
        Ok(())
    }

    /// Adds a reader to which the nodes push the records.
    pub(crate) async fn add_native(
        &mut self,
        client: &Client,
        stream: &StreamName,
        history: &Shared,
    ) -> anyhow::Result<()> {
        let mut consumer = client.consumer(stream, Start::TrimHorizon).await?;
        let history = history.clone();
        self.0.spawn(async move {
            loop {
                match consumer.next().await.context("the stream has ended")? {
                    Err(error) if error.retry() == Retry::Never => return Err(error.into()),
                    Err(_) => sleep(PAUSE).await,
                    Ok(event) => {
                        let records = Vec::from_iter(event.records.into_iter().map(native::stored));
                        with(&history, |history| history.push_reads(NATIVE, &records));
                    }
                }
            }
        });
        Ok(())
    }

    /// Stops the readers. Fails if one got a response that cannot be right.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.0.abort_all();
        while let Some(ended) = self.0.join_next().await {
            if !ended.as_ref().is_err_and(|error| error.is_cancelled()) {
                ended?.context("a live reader failed")?;
            }
        }
        Ok(())
    }
}

struct Poller {
    name: &'static str,
    ports: Vec<Port>,
    stream: String,
    pause: Duration,
    history: Shared,
}

impl Poller {
    async fn run(self, roots: Vec<String>) -> anyhow::Result<()> {
        follow_all(roots, |shard, turn| self.follow(shard, turn)).await
    }

    /// With one port, the reader keeps its connection as an SDK does.
    async fn get_records(
        &self,
        port: &Port,
        kept: &mut Option<Connection>,
        iterator: &str,
    ) -> Option<Response> {
        let head = operation("GetRecords");
        let request = json!({"ShardIterator": iterator});
        match self.ports.len() {
            1 => port.kinesis_over(kept, head, &request).await.ok(),
            _ => port.kinesis(head, &request).await.ok(),
        }
    }

    /// Reads a shard to its end, and returns its children. An iterator is valid at every node, so
    /// the reader moves on to the next node whenever it gets no records.
    async fn follow(&self, shard: String, mut turn: usize) -> anyhow::Result<Children> {
        let mut iterator = None;
        let mut upto = None;
        let mut kept = None;

        loop {
            let port = &self.ports[turn % self.ports.len()];
            if iterator.is_none() {
                iterator = iterator_after(port, &self.stream, &shard, upto.as_ref()).await.ok();
            }

            let mut has_records = false;
            let asked = with(&self.history, |it| it.moment());
            let response = match &iterator {
                Some(iterator) => self.get_records(port, &mut kept, iterator).await,
                None => None,
            };

            if response.as_ref().is_some_and(Response::is_throttled) {
                sleep(THROTTLE_PAUSE.mul_f64(rand::random())).await;
            } else if response
                .as_ref()
                .is_some_and(|it| it.exception() == "ExpiredIteratorException")
            {
                iterator = None;
            } else if let Some(response) = response.filter(|it| it.status == 200) {
                let page = Page::parse(&shard, &response.bytes)?;
                with(&self.history, |history| history.push_reads(self.name, &page.records));
                upto = page.last_number().or(upto);
                has_records = !page.records.is_empty();

                if page.is_at_tip() {
                    let tip = Tip { reader: self.name, shard: shard.clone(), asked, upto };
                    with(&self.history, |history| history.note_tip(tip));
                }
                iterator = page.next;
                if iterator.is_none() {
                    return Ok(page.children);
                }
                if response.bytes.len() >= LARGE_PAGE_BYTES {
                    continue;
                }
            }

            turn += usize::from(!has_records);
            sleep(self.pause).await;
        }
    }
}
