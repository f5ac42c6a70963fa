//! Delivers a batch: backs it up, transforms it, writes it to the destination, and sets aside what is rejected.
//!
//! Invariant: rejected records are in the error output before the destination can recognize the batch as done. If a repeat
//! of a transformation responds differently, a record may therefore be in both places, but never in neither.

mod endpoint;
mod objects;
mod parquet;
mod postgres;
mod rows;
mod search;
mod splunk;
mod transform;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tristream_client::domain::ShardId;
use tristream_client::{Batch, UserRecord};
use tristream_jobs::Job;
use tristream_jobs::catalog::Name;
use tristream_jobs::delivery::{Delivery, Target};

use self::objects::Objects;
pub(crate) use self::parquet::Column;
pub(crate) use self::postgres::Database;
use self::transform::Transformer;
use crate::progress::{Counts, Trouble, Turn};
use crate::runner::Work;
use crate::settings::{Settings, Url};

/// Batches of one delivery that are encoded and written at a time.
const BATCHES_MAX: usize = 8;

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
    turns: Semaphore,
    /// The epoch of each shard's last batch for a search index.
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
        Some(Firehose {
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
                )),
                None => None,
            },
            delimiter: delivery.delimiter,
            target: delivery.target,
            turns: Semaphore::new(BATCHES_MAX),
            epochs: Mutex::default(),
        })
    }

    async fn deliver(&self, batch: &Batch, turn: &mut Turn) -> Counts {
        let _turn = self.turns.acquire().await;
        // The partition keys of a DirectPut delivery are its own, and say nothing about the keys in an aggregate.
        let (mut records, strays) = crate::unpack(batch, !self.job.is_direct_put());
        let strays: Vec<_> = strays.iter().map(|it| Rejected::new(it, crate::stray())).collect();
        let (at, count, mut counts) =
            (batch.records[0].sequence_number, records.len(), Counts::default());
        counts.set_aside = self.set_aside(batch, "processing-failed", &strays, turn).await;
        if let Some(backup) = &self.backup {
            let (key, body) =
                backup.joined(batch, "backup", records.clone(), &self.delimiter).await;
            turn.persist(at, || backup.bucket.put(&key, body.clone())).await;
        }
        if let Some(transformer) = &self.transformer {
            let rejected;
            (records, rejected) = transformer.transform(batch, &records, turn).await;
            counts.filtered = count - records.len() - rejected.len();
            counts.set_aside += self.set_aside(batch, "processing-failed", &rejected, turn).await;
        }
        let count = records.len();
        let rejected = if count > 0 { self.write(batch, records, turn).await } else { 0 };
        Counts { delivered: count - rejected, set_aside: counts.set_aside + rejected, ..counts }
    }

    /// Writes records to the destination, and returns how many of them are set aside.
    async fn write(&self, batch: &Batch, records: Vec<UserRecord>, turn: &mut Turn) -> usize {
        let (at, objects) = (records[0].sequence_number, &self.objects);
        match (&self.target, &self.server) {
            (Target::Bucket(Some(form)), Server::Schema(columns)) => {
                let convert = || parquet::convert(form.clone(), columns.clone(), records.clone());
                let (body, rejected) = turn.persist(at, convert).await;
                let count =
                    self.set_aside(batch, "format-conversion-failed", &rejected, turn).await;
                if count < records.len() {
                    let key = objects.key(batch, "", ".parquet");
                    turn.persist(at, || objects.bucket.put(&key, body.clone())).await;
                }
                count
            }
            (Target::Search(index), Server::Url(server)) => {
                let may_repeat =
                    self.epochs.lock().insert(batch.shard, batch.epoch) != Some(batch.epoch);
                let rejected =
                    search::write(index, server, &self.job, &records, may_repeat, turn).await;
                self.set_aside(batch, index.error_type, &rejected, turn).await
            }
            (Target::Database(_, command), Server::Database(database)) => {
                let load = || database.load(command, batch, &records, objects);
                let (rejected, warning) = turn.persist(at, load).await;
                if let Some(warning) = warning {
                    turn.progress.note(&warning);
                }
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
                let (key, body) = objects.joined(batch, "", records, &self.delimiter).await;
                turn.persist(at, || objects.bucket.put(&key, body.clone())).await;
                0
            }
        }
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
        let (count, number) = (rejected.len(), record.sequence_number);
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
