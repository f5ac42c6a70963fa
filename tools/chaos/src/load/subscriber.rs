//! A registered consumer that follows a stream with SubscribeToShard at one address, as the KCL
//! does.
//!
//! Invariant: each subscription begins at the continuation of the last event.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::{Buf, BytesMut};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tristream_checker::history::{SequenceNumber, Shared, Tip, with};

use super::page::{Children, Page};
use super::reading::{call, follow_all, shards};
use crate::cluster::eventually;
use crate::port::{Port, Response, Service, operation};

/// The name of the reader, and of its consumer.
pub(crate) const NAME: &str = "subscriber";
const PAUSE: Duration = Duration::from_millis(300);
/// An idle subscription gets an event every 5 s.
const SILENCE: Duration = Duration::from_secs(7);
const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// The two lengths and their checksum before the headers of a message, and the checksum after its
/// payload.
const PRELUDE_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;

pub(crate) struct Subscriber<'a> {
    port: &'a Port,
    consumer: Value,
    roots: Vec<String>,
}

impl Subscriber<'_> {
    /// Registers with a stream that has not been resharded.
    pub(crate) async fn register<'a>(
        port: &'a Port,
        stream: &str,
    ) -> anyhow::Result<Subscriber<'a>> {
        let summary = call(port, "DescribeStreamSummary", json!({"StreamName": stream})).await?;
        let arn = &summary.body()["StreamDescriptionSummary"]["StreamARN"];
        let request = json!({"StreamARN": arn, "ConsumerName": NAME});
        let consumer = match call(port, "RegisterStreamConsumer", request.clone()).await {
            Ok(registered) => registered.body()["Consumer"]["ConsumerARN"].clone(),
            // An attempt that timed out may have registered it.
            Err(error) => {
                let found =
                    call(port, "DescribeStreamConsumer", request).await.map_err(|_| error)?;
                found.body()["ConsumerDescription"]["ConsumerARN"].clone()
            }
        };
        let roots = eventually(async || shards(port, stream).await).await?;
        let roots = roots.into_iter().map(|root| root.shard).collect();
        Ok(Subscriber { port, consumer, roots })
    }

    /// Reads until it is dropped, or until a response cannot be right.
    pub(crate) async fn run(self, history: &Shared) -> anyhow::Result<()> {
        follow_all(self.roots.clone(), |shard, _| self.follow(shard, history)).await
    }

    async fn follow(&self, shard: String, history: &Shared) -> anyhow::Result<Children> {
        let mut from = json!({"Type": "TRIM_HORIZON"});
        let mut upto = None;
        loop {
            if let Some(children) = self.subscribe(&shard, &mut from, &mut upto, history).await? {
                return Ok(children);
            }
            sleep(PAUSE).await;
        }
    }

    /// Reads one subscription to its end. Returns the children if that is the end of the shard.
    async fn subscribe(
        &self,
        shard: &str,
        from: &mut Value,
        upto: &mut Option<SequenceNumber>,
        history: &Shared,
    ) -> anyhow::Result<Option<Children>> {
        let input =
            json!({"ConsumerARN": self.consumer, "ShardId": shard, "StartingPosition": from});
        let Ok(mut connection) = self.port.connect().await else { return Ok(None) };
        let head = operation("SubscribeToShard");
        let scope = Service::Kinesis.scope();

        let asked = with(history, |it| it.moment());
        let mut heard = Instant::now();
        let begun = self.port.begin(&mut connection, head, scope, input.to_string());
        let Ok(Ok(response)) = timeout(SILENCE, begun).await else { return Ok(None) };

        if !response.status().is_success() {
            let Ok(refusal) = Response::read(response).await else { return Ok(None) };
            let passes =
                matches!(refusal.exception(), "ResourceInUseException" | "LimitExceededException");
            return if passes || refusal.status >= 500 { Ok(None) } else { Err(refusal.error()) };
        }

        let mut body = response.into_body();
        let mut buffer = BytesMut::new();
        while let Ok(Some(Ok(frame))) = timeout(SILENCE, body.frame()).await {
            // If this process was suspended, the events that have waited for it are too old to be
            // judged.
            if std::mem::replace(&mut heard, Instant::now()).elapsed() > SILENCE {
                break;
            }

            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(payload) = next_payload(&mut buffer)? {
                // The first message has no records, and neither has an exception, which is the last
                // one.
                let Some(page) = Page::of_event(shard, &payload)? else { continue };

                *upto = page.last_number().or(*upto);
                with(history, |it| {
                    it.push_reads(NAME, &page.records);
                    if page.is_at_tip() {
                        let tip = Tip { reader: NAME, shard: shard.to_owned(), asked, upto: *upto };
                        // A paused node can hold an event back for as long as this reader waits.
                        it.note_pushed_tip(tip, SILENCE);
                    }
                });

                match page.next {
                    Some(next) => {
                        *from = json!({"Type": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": next})
                    }
                    None => return Ok(Some(page.children)),
                }
            }
        }

        Ok(None)
    }
}

/// Takes the first message of an event stream from the buffer, once it is complete, and returns its
/// payload.
pub(crate) fn next_payload(buffer: &mut BytesMut) -> anyhow::Result<Option<BytesMut>> {
    let Some(mut prelude) = buffer.get(..PRELUDE_BYTES) else { return Ok(None) };
    let length = prelude.get_u32() as usize;
    let headers = prelude.get_u32() as usize;
    ensure!(length <= MESSAGE_BYTES_MAX, "an event has {length} bytes");
    let payload = length.checked_sub(headers.saturating_add(PRELUDE_BYTES + CHECKSUM_BYTES));
    let payload = payload.context("an event is shorter than its headers")?;
    let message = (buffer.len() >= length).then(|| buffer.split_to(length));
    Ok(message.map(|mut message| message.split_off(PRELUDE_BYTES + headers).split_to(payload)))
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn payloads_survive_any_chunks_and_damage_causes_no_panic() {
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let payloads = [1, 2, 3].map(|byte| vec![byte; rng.random_range(0..20)]);
            let mut stream = Vec::new();
            for payload in &payloads {
                let headers = rng.random_range(0..9);
                [16 + headers + payload.len(), headers, 0]
                    .iter()
                    .for_each(|it| stream.put_u32(*it as u32));
                stream.extend([&vec![9; headers], payload, &vec![0; 4]].into_iter().flatten());
            }
            let mut buffer = BytesMut::new();
            let mut read = Vec::new();
            for chunk in stream.chunks(rng.random_range(1..60)) {
                buffer.extend_from_slice(chunk);
                read.extend(std::iter::from_fn(|| next_payload(&mut buffer).unwrap()));
            }
            assert_eq!(read, payloads);
            stream[rng.random_range(0..8)] = rng.random();
            buffer.extend(stream);
            while let Ok(Some(_)) = next_payload(&mut buffer) {}
        }
    }
}
