//! Delivers a batch: backs it up, decodes, transforms and partitions it, writes it, and sets aside
//! what is rejected.
//!
//! Invariant: rejected records are in the error output before the destination can recognize the
//! batch as done. If a repeat of a transformation responds differently, a record may therefore be
//! in both places, but never in neither.

mod channel;
mod decode;
mod endpoint;
mod objects;
mod parquet;
mod partitions;
mod postgres;
mod rows;
mod search;
mod splunk;
mod transform;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tristream_client::domain::ShardId;
use tristream_client::{Batch, UserRecord};
use tristream_jobs::Job;
use tristream_jobs::catalog::Name;
use tristream_jobs::delivery::{Delivery, Target};
use tristream_jobs::prefix::KeySource;
use tristream_jobs::processing::Processing;

pub(crate) use self::channel::ChannelWork;
use self::objects::{Objects, Place};
pub(crate) use self::parquet::Column;
pub(crate) use self::partitions::value as partition_value;
pub(crate) use self::postgres::Database;
use self::transform::Transformer;
use crate::progress::{Counts, Trouble, Turn};
use crate::query::{Query, Values};
use crate::runner::Work;
use crate::settings::{Settings, Url};

/// Batches of one delivery that are encoded and written at a time.
const BATCHES_MAX: usize = 8;
/// Partitions of one batch that are written at a time.
const LANES_MAX: usize = 8;

/// The work of a delivery.
pub(crate) struct Firehose {
    job: Job,
    delimiter: Vec<u8>,
    target: Target,
    /// What the settings say about the target.
    server: Server,
    objects: Objects,
    backup: Option<Objects>,
    transformer: Option<Transformer>,
    processing: Arc<Processing>,
    query: Option<Query>,
    turns: Semaphore,
    /// The epoch of each shard's last whole batch. The first batch of an epoch may be a repeat.
    epochs: Mutex<BTreeMap<ShardId, u64>>,
}

enum Server {
    None,
    Schema(Arc<[Column]>),
    Url(Url),
    Database(Box<Database>),
}

/// A record that is set aside.
struct Rejected {
    record: UserRecord,
    trouble: Trouble,
    attempts: u32,
}

impl Rejected {
    fn new(record: &UserRecord, trouble: Trouble) -> Rejected {
        Rejected { record: record.clone(), trouble, attempts: 1 }
    }
}

impl Work for Firehose {
    fn process<'a>(&'a self, batch: &'a Batch, turn: &'a mut Turn) -> BoxFuture<'a, Counts> {
        Box::pin(self.deliver(batch, turn))
    }
}

impl Firehose {
    /// `None` if the settings lack one of its names.
    pub(crate) fn new(job: &Job, delivery: Delivery, settings: &Settings) -> Option<Firehose> {
        let url = |url: &str| settings.urls.get(settings.catalog.url_for(url)?).cloned();
        let server = match &delivery.target {
            Target::Bucket(None) => Server::None,
            Target::Bucket(Some(parquet)) => {
                Server::Schema(settings.schemas.get(&parquet.schema)?.clone())
            }
            Target::Database(name, _) => {
                Server::Database(settings.databases.get(name)?.clone().into())
            }
            Target::Splunk(splunk) => Server::Url(url(&splunk.url)?),
            Target::Http(http) => Server::Url(url(&http.url)?),
            Target::Search(search) => Server::Url(match &search.server {
                Name::Url(own) => Url { url: own.clone(), ..url(own)? },
                Name::Domain(name) => settings.urls.get(name)?.clone(),
                _ => return None,
            }),
        };

        let objects = |form| Objects::new(job, form, settings);
        let source = delivery.source.map(|(arn, _)| arn);
        let keys = partitions::keys(&delivery.bucket.prefix, KeySource::Function);
        Some(Firehose {
            processing: delivery.processing.into(),
            query: None,
            job: job.clone(),
            server,
            objects: objects(delivery.bucket)?,
            backup: delivery.backup.map_or(Some(None), |form| objects(form).map(Some))?,
            transformer: match delivery.transform {
                Some(it) => Some(Transformer::new(
                    job,
                    source,
                    settings.functions.get(&it.function)?.clone(),
                    it,
                    keys,
                )),
                None => None,
            },
            delimiter: delivery.delimiter,
            target: delivery.target,
            turns: Semaphore::new(BATCHES_MAX),
            epochs: Mutex::default(),
        })
    }

    /// Applies the KMS keys and compiles the query, before the first batch.
    pub(crate) async fn prepare(&mut self, settings: &Settings) -> Result<(), Trouble> {
        self.objects.function_arn = self.transformer.as_ref().map(|it| it.function_arn.clone());
        let buckets = [&mut self.objects].into_iter().chain(&mut self.backup);
        for objects in buckets {
            if let Some(key) = &objects.form.kms_key
                && !settings.ignores_kms_keys
            {
                objects.bucket = objects.bucket.clone().with_kms_key(key)?;
            }
        }
        let keys = partitions::keys(&self.objects.form.prefix, KeySource::Query);
        if let Some(query) = self.processing.query.clone()
            && !keys.is_empty()
        {
            self.query = Some(Query::new(query, keys).await?);
        }
        Ok(())
    }

    async fn deliver(&self, batch: &Batch, turn: &mut Turn) -> Counts {
        let _turn = self.turns.acquire().await;
        // The partition keys of a DirectPut delivery are its own, and say nothing about the keys in
        // an aggregate.
        let (records, strays) = crate::unpack(batch, !self.job.is_direct_put());
        let strays: Vec<_> = strays.iter().map(|it| Rejected::new(it, crate::stray())).collect();
        let at = batch.records[0].sequence_number;
        let set_aside = self.set_aside(batch, "processing-failed", &strays, turn).await;
        let mut counts = Counts { set_aside, ..Counts::default() };
        if let Some(backup) = &self.backup {
            let (key, body) =
                backup.joined(batch, &Place::backup(), records.clone(), &self.delimiter).await;
            turn.persist(at, || backup.bucket.put(&key, body.clone())).await;
        }
        let mut rest = records.into_iter();
        let mut number = 0;
        while !rest.as_slice().is_empty() {
            let processing = self.processing.clone();
            let part;
            (part, rest) = compute(move || (decode::next_part(&processing, &mut rest), rest)).await;
            self.deliver_part(batch, number, part, &mut counts, turn).await;
            number += 1;
        }
        self.epochs.lock().insert(batch.shard, batch.epoch);
        counts
    }

    async fn deliver_part(
        &self,
        batch: &Batch,
        number: usize,
        part: decode::Part,
        counts: &mut Counts,
        turn: &mut Turn,
    ) {
        counts.filtered += part.filtered;
        counts.set_aside +=
            self.set_aside(batch, "decompression-failed", &part.not_decompressed, turn).await;
        counts.set_aside +=
            self.set_aside(batch, "deaggregation-failed", &part.not_split, turn).await;
        let mut records = part.records;
        let mut values = Vec::new();
        if let Some(transformer) = &self.transformer {
            let (kept, rejected) = transformer.transform(batch, &records, turn).await;
            counts.filtered += records.len() - kept.len() - rejected.len();
            counts.set_aside += self.set_aside(batch, "processing-failed", &rejected, turn).await;
            (records, values) = kept.into_iter().unzip();
        }
        let count = records.len();
        let is_partitioned = self.objects.form.prefix.keys().count() > 0;
        let rejected = match count {
            0 => 0,
            _ if is_partitioned => self.write_partitions(batch, records, values, turn).await,
            _ => self.write(batch, &Place::of_part(number), records, turn).await,
        };
        counts.delivered += count - rejected;
        counts.set_aside += rejected;
    }

    /// Like `write`, with one object for each partition.
    async fn write_partitions(
        &self,
        batch: &Batch,
        records: Vec<UserRecord>,
        of_function: Vec<Values>,
        turn: &mut Turn,
    ) -> usize {
        let of_query = match &self.query {
            Some(query) => {
                turn.persist(records[0].sequence_number, || query.evaluate(&records)).await
            }
            None => Vec::new(),
        };
        let prefix = self.objects.form.prefix.clone();
        let time = batch.records[0].arrival;
        let (partitions, rejected) =
            compute(move || partitions::divide(&prefix, time, records, of_query, of_function))
                .await;
        let rejected = self.set_aside(batch, "metadata-extraction-failed", &rejected, turn).await;
        let partitions = Mutex::new(partitions);
        let next = || partitions.lock().pop_first();
        let lane = |mut turn: Turn| async move {
            let mut rejected = 0;
            while let Some((values, records)) = next() {
                let place = Place::of_partition(values, &records);
                rejected += self.write(batch, &place, records, &mut turn).await;
            }
            rejected
        };
        rejected
            + join_all((0..LANES_MAX).map(|it| lane(turn.lane(it)))).await.iter().sum::<usize>()
    }

    /// Writes records to the destination, and returns how many of them are set aside.
    async fn write(
        &self,
        batch: &Batch,
        place: &Place,
        records: Vec<UserRecord>,
        turn: &mut Turn,
    ) -> usize {
        let at = records[0].sequence_number;
        let objects = &self.objects;
        match (&self.target, &self.server) {
            (Target::Bucket(Some(form)), Server::Schema(columns)) => {
                let convert = || parquet::convert(form.clone(), columns.clone(), records.clone());
                let (body, rejected) = turn.persist(at, convert).await;
                let count =
                    self.set_aside(batch, "format-conversion-failed", &rejected, turn).await;
                let id = |it: &UserRecord| (it.sequence_number, it.subsequence_number);
                let rejected = BTreeSet::from_iter(rejected.iter().map(|it| id(&it.record)));
                let rest =
                    Vec::from_iter(records.into_iter().filter(|it| !rejected.contains(&id(it))));
                let object = (objects.key(batch, place, ".parquet"), body);
                count + self.put(batch, place, object, &rest, turn).await
            }

            (Target::Search(index), Server::Url(server)) => {
                let may_repeat = self.epochs.lock().get(&batch.shard) != Some(&batch.epoch);
                let rejected =
                    search::write(index, server, &self.job, &records, may_repeat, turn).await;
                self.set_aside(batch, index.error_type, &rejected, turn).await
            }

            (Target::Database(_, command), Server::Database(database)) => {
                let load = || database.load(&self.job, command, batch, &records, objects);
                let rejected = turn.persist(at, load).await;
                report(&rejected, turn)
            }

            (Target::Splunk(splunk), Server::Url(server)) => {
                let post = splunk::Splunk { splunk, server, batch, delimiter: &self.delimiter };
                let rejected = endpoint::write(&post, &records, turn).await;
                self.set_aside(batch, "splunk-failed", &rejected, turn).await
            }

            (Target::Http(http), Server::Url(server)) => {
                let post = endpoint::Http { http, server, batch, arn: &self.job.arn };
                let rejected = endpoint::write(&post, &records, turn).await;
                self.set_aside(batch, "http-endpoint-failed", &rejected, turn).await
            }

            _ => {
                let object = objects.joined(batch, place, records.clone(), &self.delimiter).await;
                self.put(batch, place, object, &records, turn).await
            }
        }
    }

    /// Writes the object that holds `records`, if there are any, and returns how many of them are
    /// set aside instead.
    async fn put(
        &self,
        batch: &Batch,
        place: &Place,
        (key, body): (String, Bytes),
        records: &[UserRecord],
        turn: &mut Turn,
    ) -> usize {
        let Some(first) = records.first() else { return 0 };
        let put = || self.objects.put(batch, place, &key, body.clone());
        let Some(trouble) = turn.persist(first.sequence_number, put).await else { return 0 };
        let rejected = Vec::from_iter(records.iter().map(|it| Rejected::new(it, trouble.clone())));
        self.set_aside(batch, "metadata-extraction-failed", &rejected, turn).await
    }

    async fn set_aside(
        &self,
        batch: &Batch,
        kind: &str,
        rejected: &[Rejected],
        turn: &mut Turn,
    ) -> usize {
        if let Some(first) = rejected.first() {
            turn.persist(first.record.sequence_number, || {
                self.objects.put_errors(batch, kind, rejected)
            })
            .await;
        }
        report(rejected, turn)
    }
}

/// Reports the first of the records that are set aside, and returns their number.
fn report(rejected: &[Rejected], turn: &Turn) -> usize {
    if let Some(Rejected { record, trouble, .. }) = rejected.first() {
        let count = rejected.len();
        let number = record.sequence_number;
        let why = format!("set aside {count} records; the first is {number}: {}", trouble.message);
        turn.progress.note(&Trouble::new(trouble.code, why));
    }
    rejected.len()
}

/// Runs a computation off the runtime's threads, which must keep the group's session alive.
pub(crate) async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}
