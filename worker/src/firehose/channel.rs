//! Delivers a batch of a channel: its valid records as one object, and the others as an error
//! object.
//!
//! Invariant: both keys derive from the batch and from settings that cannot change, so a repeat
//! stores nothing twice.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tristream_client::{Batch, UserRecord};
use tristream_jobs::Job;
use tristream_jobs::channel::Channel;
use tristream_jobs::delivery::{self, Delivery};

use super::objects::{Objects, gzip, join};
use super::{BATCHES_MAX, Rejected, compute, report};
use crate::bucket::Bucket;
use crate::progress::{Counts, Trouble, Turn};
use crate::runner::Work;
use crate::settings::Settings;

/// The work of a channel.
pub(crate) struct ChannelWork {
    arn: String,
    channel: Arc<Channel>,
    delimiter: Vec<u8>,
    bucket: Bucket,
    errors: Objects,
    turns: Semaphore,
}

impl ChannelWork {
    pub(crate) fn new(
        job: &Job,
        Delivery { bucket: form, delimiter, .. }: Delivery,
        channel: Channel,
        settings: &Settings,
    ) -> Result<ChannelWork, Trouble> {
        let unlisted = || Trouble::new("Worker.NotListed", "a bucket is not listed");
        let kms_key = form.kms_key.clone();
        let prepare = |bucket: Bucket, owner: &str, class| {
            let bucket = bucket.with_owner_and_class(owner, class)?;
            match &kms_key {
                Some(key) if !settings.ignores_kms_keys => bucket.with_kms_key(key),
                _ => Ok(bucket),
            }
        };
        let bucket = settings.bucket(&form.name).ok_or_else(unlisted)?;
        let bucket = prepare(bucket, &channel.owner, channel.storage_class)?;
        let name = channel.error_bucket.clone();
        let error_prefix = channel.error_prefix.clone();
        let form = delivery::Bucket { name, error_prefix, ..form };
        let mut errors = Objects::new(job, form, settings).ok_or_else(unlisted)?;
        errors.bucket = prepare(errors.bucket, &channel.error_owner, None)?;
        let arn = job.arn.clone();
        let turns = Semaphore::new(BATCHES_MAX);
        Ok(ChannelWork { arn, channel: channel.into(), delimiter, bucket, errors, turns })
    }

    async fn deliver(&self, batch: &Batch, turn: &mut Turn) -> Counts {
        let _turn = self.turns.acquire().await;
        let (mut records, strays) = crate::unpack(batch, true);
        let channel = self.channel.clone();
        let delimiter = self.delimiter.clone();
        let (delivered, body, rejected) = compute(move || {
            let mut rejected =
                Vec::from_iter(strays.iter().map(|it| Rejected::new(it, crate::stray())));
            records.retain(|record| {
                let Err(why) = channel.check(&record.data) else { return true };
                rejected.push(Rejected::new(record, Trouble::new("Channel.InvalidRecord", why)));
                false
            });
            (records.len(), encode(&records, &delimiter, channel.compression), rejected)
        })
        .await;
        let at = batch.records[0].sequence_number;
        let time = batch.records[0].arrival;
        if !rejected.is_empty() {
            turn.persist(at, || self.errors.put_errors(batch, "validation-failed", &rejected))
                .await;
        }
        if delivered > 0 {
            let id = crate::digest(&format!("{} {}", self.arn, batch.id));
            let key = self.channel.template.key(time, id);
            turn.persist(at, || self.bucket.put(&key, body.clone())).await;
        }
        Counts { delivered, set_aside: report(&rejected, turn), ..Counts::default() }
    }
}

impl Work for ChannelWork {
    fn process<'a>(&'a self, batch: &'a Batch, turn: &'a mut Turn) -> BoxFuture<'a, Counts> {
        Box::pin(self.deliver(batch, turn))
    }
}

fn encode(records: &[UserRecord], delimiter: &[u8], compression: &str) -> Bytes {
    let body = join(records, delimiter);
    Bytes::from(match compression {
        "GZIP" => gzip(&body),
        "ZSTD" => zstd::bulk::compress(&body, zstd::DEFAULT_COMPRESSION_LEVEL)
            .unwrap_or_else(|error| unreachable!("compressing in memory cannot fail: {error}")),
        _ => body,
    })
}
