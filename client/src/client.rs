//! `Client`: the calls to a cluster, and the search for a node that serves them.
//!
//! Owns the calls that any node can serve: these try the nodes in turn. For puts and subscriptions
//! it names the node to ask, which is the shard's leader if known. Must not know how records are
//! batched.

mod clock;
mod confirmed;
mod control;
mod group_admin;
mod operator;
mod receipt;
mod security;
mod status;
mod worker;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::{SmallRng, SysRng};
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};
use tristream_proto::domain::{
    CallId, Effect, MapVersion, NodeId, Record, Retry, SequenceNumber, Shard, ShardId, StreamName,
    Timestamp,
};
use tristream_proto::wire;

use crate::access::Access;
use crate::asked::Asked;
use crate::connections::{Connections, Route, Stub, stub};
use crate::consumer::Consumer;
use crate::error::{Error, accepted};
use crate::map_cache::{MapCache, StreamDescription, StreamStatus};
use crate::options::Options;
use crate::producer::Producer;
use crate::retry::{Policy, Retries, Step};
use crate::small_puts::{self, SmallPuts};
use crate::subscription::{Start, Subscription};
use crate::successor::Looks;

/// A client of one cluster. Clones share connections and cached shard maps.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    connections: Connections,
    maps: MapCache,
    random: Mutex<SmallRng>,
    small_puts: SmallPuts,
    looks: Looks,
}

/// A stream in the response of `Client::list_streams`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSummary {
    /// Its name.
    pub name: StreamName,
    /// Its status.
    pub status: StreamStatus,
    /// Number of its open shards.
    pub shard_count: usize,
    /// When it was created.
    pub created: Timestamp,
    /// No quorum has confirmed the list, so the stream may have changed or been deleted.
    pub stale: bool,
}

/// How recent a description must be.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Freshness {
    /// A quorum confirms it, if there is one.
    Confirmed,
    /// The node waits briefly for a shard map of this version or a newer one.
    Since(MapVersion),
}

impl Client {
    /// Makes a client that first asks the nodes at `addresses` (`host:port` of their peer ports)
    /// and learns the others from them. It opens no connection yet, so the first call shows whether
    /// the cluster responds.
    ///
    /// If the addresses that the nodes advertise are unreachable, as they are from the host of a
    /// compose cluster, give one address for every node, in any order. The client finds out which
    /// node is at each.
    pub fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Client, Error> {
        Client::new(addresses.into_iter().map(Into::into).collect(), options, None)
    }

    /// Like [`connect`](Self::connect), for a secured cluster. Every connection uses TLS, also one
    /// that `Options::connector` opens, and every call is signed.
    ///
    /// It needs `ca.pem` from the cluster's secrets directory, and an access key. Under compose,
    /// these commands export the certificate and print the root key. Give an application a key of
    /// its own, from `tristream key create`.
    ///
    /// ```sh
    /// docker compose exec -T az-a cat /var/lib/tristream-secrets/ca.pem >ca.pem
    /// docker compose exec -T az-a cat /var/lib/tristream-secrets/credentials
    /// ```
    ///
    /// ```no_run
    /// use tristream_client::{Access, Client, Credentials, Options};
    ///
    /// let credentials = Credentials {
    ///     access_key_id: std::env::var("AWS_ACCESS_KEY_ID")?,
    ///     secret_access_key: std::env::var("AWS_SECRET_ACCESS_KEY")?,
    /// };
    /// let access = Access::new(&std::fs::read_to_string("ca.pem")?, credentials)?;
    /// let nodes = ["127.0.0.1:5567", "127.0.0.1:5568", "127.0.0.1:5569"];
    /// let client = Client::connect_secure(nodes, Options::default(), access)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn connect_secure<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
        access: Access,
    ) -> Result<Client, Error> {
        Client::new(addresses.into_iter().map(Into::into).collect(), options, Some(access))
    }

    /// The certificate authority and key that were passed to
    /// [`connect_secure`](Self::connect_secure).
    pub fn access(&self) -> Option<&Access> {
        self.inner.connections.access.as_ref()
    }

    fn new(given: Vec<String>, options: Options, access: Option<Access>) -> Result<Client, Error> {
        let connections = Connections::new(given, &options, access)?;
        // The thread's generator would repeat call IDs in a forked process.
        let random = SmallRng::try_from_rng(&mut SysRng).expect("the system has random numbers");
        let random = Mutex::new(random);
        let inner = Inner {
            options,
            connections,
            maps: MapCache::default(),
            random,
            small_puts: SmallPuts::default(),
            looks: Looks::default(),
        };
        Ok(Client { inner: Arc::new(inner) })
    }

    /// Creates a stream. With `None` the cluster chooses the number of shards. The stream may still
    /// be `Creating` when this returns: see [`wait_until_active`](Self::wait_until_active).
    pub async fn create_stream(&self, name: &StreamName, shards: Option<u32>) -> Result<(), Error> {
        self.create_and_name(name, shards).await.map(drop)
    }

    /// The same. Returns the stream that the name meant, if it has a full name.
    #[doc(hidden)]
    pub async fn create_and_name(
        &self,
        name: &StreamName,
        shards: Option<u32>,
    ) -> Result<Option<StreamName>, Error> {
        let request = wire::CreateStreamRequest {
            name: name.to_string(),
            shard_count: shards.unwrap_or_default(),
        };
        let meant = self
            .ask(Policy::OnlyWithoutEffect, |mut node| {
                let request = request.clone();
                async move {
                    let response = answer(node.create_stream(request).await)?;
                    accepted(response.refusal).map(|()| response.name)
                }
            })
            .await?;
        self.inner.maps.forget_meaning(name);
        Ok(meant.parse().ok())
    }

    /// Waits until a stream is [`Active`](StreamStatus::Active), after it was created or resharded.
    ///
    /// # Errors
    /// [`Error::NotActive`] if the stream is being deleted or is still not active after `limit`,
    /// and any error of [`describe_stream`](Self::describe_stream). The last request may outlast
    /// `limit` by [`Options::deadline`].
    pub async fn wait_until_active(
        &self,
        name: &StreamName,
        limit: Duration,
    ) -> Result<Arc<StreamDescription>, Error> {
        let begun = Instant::now();
        let mut retries = Retries::new(Policy::Always, self.options());
        loop {
            let stream = self.describe_stream(name).await?;
            match stream.status {
                StreamStatus::Active => return Ok(stream),
                StreamStatus::Deleting => {
                    return Err(Error::NotActive(format!("{name} is being deleted")));
                }
                status if begun.elapsed() >= limit => {
                    return Err(Error::NotActive(format!(
                        "{name} is still {status:?} after {limit:?}"
                    )));
                }
                _ => sleep(retries.wait(self.draw())).await,
            }
        }
    }

    /// Begins to delete a stream.
    pub async fn delete_stream(&self, name: &StreamName) -> Result<(), Error> {
        let request = wire::DeleteStreamRequest { name: name.to_string() };
        self.ask(Policy::OnlyWithoutEffect, |mut node| {
            let request = request.clone();
            async move { accepted(answer(node.delete_stream(request).await)?.refusal) }
        })
        .await?;
        self.inner.maps.forget_name(name);
        Ok(())
    }

    /// Fails unless `name` is a full name, or that of a stream in the caller's own account and
    /// region. The error then has the full name of the stream that the caller may have meant.
    #[doc(hidden)]
    pub async fn check_own_stream(&self, name: &StreamName) -> Result<(), Error> {
        let request = wire::DescribeStreamRequest {
            name: name.to_string(),
            is_for_change: true,
            ..Default::default()
        };
        self.ask(Policy::Always, |mut node| {
            let request = request.clone();
            async move { accepted(answer(node.describe_stream(request).await)?.refusal) }
        })
        .await
    }

    /// All streams, sorted by name. It fails if no quorum confirms the list.
    pub async fn list_streams(&self) -> Result<Vec<StreamSummary>, Error> {
        self.list(wire::ListStreamsRequest { allows_stale: false }).await
    }

    /// Like [`Client::list_streams`], but without a quorum it returns the streams that a node
    /// knows, and marks them as `stale`.
    pub async fn list_known_streams(&self) -> Result<Vec<StreamSummary>, Error> {
        self.list(wire::ListStreamsRequest { allows_stale: true }).await
    }

    async fn list(&self, request: wire::ListStreamsRequest) -> Result<Vec<StreamSummary>, Error> {
        let answer = self
            .ask_confirmed(|mut node| async move { answer(node.list_streams(request).await) })
            .await?;
        let stale = answer.stale;
        let summary = |stream| {
            let stream = StreamDescription::try_from(stream)?;
            let shard_count = stream.map.open().count();
            let status = stream.status;
            let created = stream.created;
            Ok(StreamSummary { name: stream.name, status, shard_count, created, stale })
        };
        answer.streams.into_iter().map(summary).collect()
    }

    /// The stream with its shard map and leaders, from a node that has a quorum. If no reachable
    /// node has one, the description is marked as `stale`.
    pub async fn describe_stream(
        &self,
        name: &StreamName,
    ) -> Result<Arc<StreamDescription>, Error> {
        self.describe(name, Freshness::Confirmed).await
    }

    async fn describe(
        &self,
        name: &StreamName,
        freshness: Freshness,
    ) -> Result<Arc<StreamDescription>, Error> {
        let meant = self.inner.maps.meant(name);
        let request = wire::DescribeStreamRequest {
            name: meant.as_ref().unwrap_or(name).to_string(),
            map_version_min: match freshness {
                Freshness::Confirmed => 0,
                Freshness::Since(version) => version.0,
            },
            is_for_change: false,
            asks_quorum: freshness == Freshness::Confirmed,
        };
        let answer = self
            .ask_confirmed(|mut node| {
                let mut request = tonic::Request::new(request.clone());
                // The node may then respond with the full name of a stream that another account
                // shares.
                if meant.is_none() {
                    request.metadata_mut().insert("tristream-first-description", 1u16.into());
                }
                async move {
                    let answer = answer(node.describe_stream(request).await)?;
                    accepted(answer.refusal.clone())?;
                    Ok(answer)
                }
            })
            .await;

        if let Err(Error::StreamNotFound(_)) = answer {
            self.inner.maps.forget_name(name);
        }
        let answer = answer?;
        self.inner.connections.learn(&answer.nodes);

        let stream = answer
            .stream
            .ok_or_else(|| Error::Protocol("the description contains no stream".to_owned()))?;
        let stale = answer.stale || !request.asks_quorum;
        let stream = StreamDescription { stale, ..StreamDescription::try_from(stream)? };
        if stream.name.plain() != name.plain() {
            return Err(Error::Protocol(format!(
                "requested {name}, but the response describes {}",
                stream.name
            )));
        }
        if meant.is_some_and(|meant| meant != stream.name) {
            // The node resolved the name to a stream of another account or region than before.
            self.inner.maps.forget_name(name);
            return Err(Error::StreamNotFound(name.to_string()));
        }

        self.inner.maps.means(name, &stream.name);
        Ok(self.inner.maps.insert(stream))
    }

    /// Stores one record. After `Ok` it is durable on a majority of its shard's replicas. A caller
    /// that repeats a put after `Error::Unknown` must set the record's `origin`, the ID by which
    /// the shard detects duplicates, to the same value each time; otherwise the record may be
    /// stored twice.
    pub async fn put(&self, stream: &StreamName, record: Record) -> Result<SequenceNumber, Error> {
        let mut outcomes = self.put_batch(stream, vec![record]).await;
        outcomes.pop().unwrap_or_else(|| {
            Err(Error::Protocol("the response has no outcome for the put".to_owned()))
        })
    }

    /// Stores each record on the shard of its key. Records with the same key are stored in the
    /// given order. Returns one outcome per record, in the order of `records`; some may be stored
    /// while others are not. If concurrent calls have few records per shard and would together need
    /// more than 512 requests, their records are combined into shared requests.
    pub async fn put_batch(
        &self,
        stream: &StreamName,
        records: Vec<Record>,
    ) -> Vec<Result<SequenceNumber, Error>> {
        small_puts::put(self, stream, records).await
    }

    /// Starts a [`Producer`], which stores many records.
    pub async fn producer(&self, stream: &StreamName) -> Result<Producer, Error> {
        Ok(Producer::start(self.clone(), self.stream(stream).await?))
    }

    /// Reads one shard: the stored records from `start` on, then each new record when it is
    /// committed.
    ///
    /// It connects at the first [`Subscription::next`]. With [`Start::Latest`], await that event,
    /// which arrives without waiting for a record, before you put records that the subscription
    /// must see.
    pub async fn subscribe(
        &self,
        stream: &StreamName,
        shard: ShardId,
        start: Start,
    ) -> Result<Subscription, Error> {
        let mut description = self.stream(stream).await?;
        if description.map.get(shard).is_none() {
            description = self.describe_stream(stream).await?;
        }
        match description.map.get(shard) {
            Some(shard) => {
                Ok(Subscription::new(self.clone(), description.name.clone(), shard, start))
            }
            None => Err(Error::Invalid(format!("stream {stream} has no {shard}"))),
        }
    }

    /// Starts a [`Consumer`], which reads all shards of a stream, through splits and merges.
    /// `start` must not be a sequence number, because that belongs to a single shard.
    ///
    /// With [`Start::Latest`], the consumer reads every record that is put after this call returns.
    /// If a shard is unavailable until the deadline, [`Consumer::next`] reports that error, and the
    /// shard begins at its tip once it is back.
    pub async fn consumer(&self, stream: &StreamName, start: Start) -> Result<Consumer, Error> {
        if matches!(start, Start::At(_) | Start::After(_)) {
            let what = "a sequence number belongs to one shard: subscribe to that shard";
            return Err(Error::Invalid(what.to_owned()));
        }
        let mut consumer =
            Consumer::walk(self.clone(), &*self.describe_stream(stream).await?, start);
        if start == Start::Latest {
            consumer.fix_positions().await;
        }
        Ok(consumer)
    }

    pub(crate) fn looks(&self) -> &Looks {
        &self.inner.looks
    }

    /// A stub for the node with this id, if its address is known.
    pub(crate) fn node(&self, node: NodeId) -> Option<Stub> {
        self.inner.connections.node(node)
    }

    pub(crate) fn connections(&self) -> &Connections {
        &self.inner.connections
    }

    pub(crate) fn small_puts(&self) -> &SmallPuts {
        &self.inner.small_puts
    }

    pub(crate) fn options(&self) -> &Options {
        &self.inner.options
    }

    /// A random number in [0, 1), for jitter.
    pub(crate) fn draw(&self) -> f64 {
        self.inner.random.lock().random()
    }

    /// A random number for an id.
    pub(crate) fn draw_id(&self) -> u64 {
        self.inner.random.lock().random()
    }

    /// A new, unique call id.
    pub(crate) fn mint_call(&self) -> CallId {
        let mut random = self.inner.random.lock();
        CallId::minted(random.random(), random.random())
    }

    pub(crate) fn maps(&self) -> &MapCache {
        &self.inner.maps
    }

    /// The stream from the cache, or from any node if it is not cached. A put must not wait for
    /// the metadata group, and a shard refuses a map that is out of date.
    pub(crate) async fn stream(&self, name: &StreamName) -> Result<Arc<StreamDescription>, Error> {
        match self.inner.maps.get(name) {
            Some(stream) => Ok(stream),
            None => self.describe(name, Freshness::Since(MapVersion(0))).await,
        }
    }

    /// The stream with a shard map of at least this version. Waits until there is one, and returns
    /// only errors after which a retry cannot succeed.
    pub(crate) async fn stream_from(
        &self,
        name: &StreamName,
        version: MapVersion,
    ) -> Result<Arc<StreamDescription>, Error> {
        match self.inner.maps.get(name).filter(|stream| stream.map.version() >= version) {
            Some(stream) => Ok(stream),
            None => self.describe_until(name, version).await,
        }
    }

    /// Like `stream_from`, but bypasses the cache.
    pub(crate) async fn describe_until(
        &self,
        name: &StreamName,
        version: MapVersion,
    ) -> Result<Arc<StreamDescription>, Error> {
        let mut retries = Retries::new(Policy::Always, self.options());
        loop {
            match self.describe(name, Freshness::Since(version)).await {
                Ok(stream) if stream.map.version() >= version => return Ok(stream),
                // The node lags, or the new shard map is not published yet.
                Ok(_) => self.inner.connections.prefer_another(),
                Err(error) if error.retry() == Retry::Never => return Err(error),
                Err(error) => tracing::debug!(%error, %name, ?version, "no newer map yet"),
            }
            sleep(retries.wait(self.draw())).await;
        }
    }

    /// The node to ask about a shard: its leader if known, or else its replicas in turn, or else
    /// any node. Returns the id of the node, if known, and the route to it.
    pub(crate) fn target(
        &self,
        shard: &Shard,
        attempt: usize,
    ) -> Result<(Option<NodeId>, Route), Error> {
        let inner = &self.inner;
        if let Some(leader) = inner.maps.leader(shard.group)
            && let Some(route) = inner.connections.route_to(leader)
        {
            return Ok((Some(leader), route));
        }

        // A replica that does not lead the shard can name the one that does.
        let replicas = self.replicas(shard);
        if let Some(&replica) = replicas.get(attempt % replicas.len().max(1))
            && let Some(route) = inner.connections.route_to(replica)
        {
            return Ok((Some(replica), route));
        }

        let addresses = inner.connections.addresses();
        Ok((None, inner.connections.route(&addresses[attempt % addresses.len()])?))
    }

    /// Adds a node's error to those of the current call.
    pub(crate) fn note(&self, asked: &mut Asked, node: Option<NodeId>, error: &Error) {
        let name = node.map(|node| self.inner.connections.name_of(node));
        asked.note(name.unwrap_or_else(|| "a node".to_owned()), error);
    }

    /// The current replicas of a shard whose addresses are known. The list in `shard` itself may be
    /// out of date.
    pub(crate) fn replicas(&self, shard: &Shard) -> Vec<NodeId> {
        let Inner { maps, connections, .. } = &*self.inner;
        let current = maps.replicas(shard).into_iter().map(|node| connections.current(node));
        current.filter(|node| connections.address_of(*node).is_some()).collect()
    }

    /// Updates the cached leader of a shard after an error of the node `asked`.
    pub(crate) fn learn_leader(&self, shard: &Shard, asked: Option<NodeId>, error: &Error) {
        let maps = &self.inner.maps;
        match (error, asked) {
            (Error::NotLeader { leader: Some(leader), .. }, _) if Some(*leader) != asked => {
                maps.set_leader(shard.group, *leader);
            }
            (Error::NotLeader { .. }, Some(asked)) => maps.forget_leader(shard.group, asked),
            // The node may be failing, and another request to it could end with an unknown outcome.
            // So ask the next replica, which can name the leader if it is not the leader itself.
            (
                Error::Unavailable(_) | Error::Unreachable { .. } | Error::Unknown(_),
                Some(asked),
            ) => match next_replica(&self.replicas(shard), self.inner.connections.current(asked)) {
                Some(other) => maps.set_leader(shard.group, other),
                None => maps.forget_leader(shard.group, asked),
            },
            _ => {}
        }
    }

    /// Decides whether to retry after `error`, given the deadline `until`. If so, waits for the
    /// backoff before it returns.
    pub(crate) async fn pause(&self, retries: &mut Retries, error: &Error, until: Instant) -> Step {
        let step = match retries.after(error, self.draw()) {
            Step::Again(wait) if Instant::now() + wait >= until => Step::Late,
            step => step,
        };
        if let Step::Again(wait) = step {
            sleep(wait).await;
        }
        step
    }

    /// Asks one node after the other until one succeeds. It backs off only after it has asked all
    /// nodes.
    async fn ask<T, F, Fut>(&self, policy: Policy, question: F) -> Result<T, Error>
    where
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        self.ask_over(policy, move |route| question(stub(route))).await
    }

    /// Like `ask`, for a call of any gRPC service.
    pub(crate) async fn ask_over<T, F, Fut>(&self, policy: Policy, question: F) -> Result<T, Error>
    where
        F: Fn(Route) -> Fut,
        Fut: Future<Output = Result<T, Error>>,
    {
        let options = self.options();
        let until = Instant::now() + options.deadline;
        let mut retries = Retries::new(policy, options);
        let mut asked = Asked::default();
        let mut longest = Duration::ZERO;
        let mut last = Error::Unavailable("no node address is known".to_owned());

        loop {
            for address in self.inner.connections.addresses() {
                let rest = until.saturating_duration_since(Instant::now());
                // Even after the deadline, one node is asked, so that the error has a cause.
                if rest.is_zero() && !asked.is_empty() {
                    break;
                }

                let time = match policy {
                    Policy::Always => options.attempt_timeout.min(rest),
                    // An attempt with an unknown outcome cannot be retried, so it gets all the
                    // remaining time.
                    Policy::OnlyWithoutEffect => rest,
                };
                let (node, was_sent) = self.inner.connections.route(&address)?.tracked();
                let begun = Instant::now();
                last = match timeout(time, question(node)).await {
                    Ok(Ok(answer)) => {
                        self.inner.connections.prefer(&address);
                        return Ok(answer);
                    }
                    Ok(Err(error)) => error,
                    Err(_) if was_sent() => Error::from_silence(time),
                    // The deadline passed while connecting. Keep the earlier error, which says more
                    // about the cause.
                    Err(_) if time == rest && !asked.is_empty() => break,
                    Err(_) => Error::unreachable("no connection (timed out)"),
                };

                longest = longest.max(begun.elapsed());
                tracing::debug!(error = %last, %address, "node did not respond");
                asked.note(self.inner.connections.name(&address), &last);

                let is_safe_to_repeat = policy == Policy::Always || last.effect() == Effect::None;
                if !is_safe_to_repeat || last.retry() == Retry::Never {
                    return Err(asked.conclude(last));
                }
            }

            // Do not start an attempt that the deadline would probably interrupt, judging by the
            // longest attempt so far. Its outcome would be unknown, whereas giving up now is
            // certain to have had no effect.
            let last_start = match policy {
                Policy::Always => until,
                Policy::OnlyWithoutEffect => until - longest.min(options.deadline),
            };
            match self.pause(&mut retries, &last, last_start).await {
                Step::Again(_) => {}
                Step::GiveUp => return Err(asked.conclude(last)),
                Step::Late => return Err(asked.conclude(last).at_deadline(options.deadline)),
            }
        }
    }
}

/// The replica that follows `node` in the shard's list.
fn next_replica(replicas: &[NodeId], node: NodeId) -> Option<NodeId> {
    let at = replicas.iter().position(|replica| *replica == node)?;
    let other = replicas[(at + 1) % replicas.len()];
    (other != node).then_some(other)
}

/// The message of a gRPC response, or the error.
pub(crate) fn answer<T>(response: Result<tonic::Response<T>, tonic::Status>) -> Result<T, Error> {
    match response {
        Ok(response) => Ok(response.into_inner()),
        Err(status) => Err(Error::from_status(&status)),
    }
}
