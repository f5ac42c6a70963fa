//! A subscription to one replica of a shard. It does not use the native client, which would choose
//! the node itself.
//!
//! Must not know faults.

use std::time::Duration;

use tokio::time::timeout;
use tristream_checker::history;
use tristream_client::wire;

use crate::load::native::stored;

/// Time limit for the next event.
const SILENCE: Duration = Duration::from_secs(5);

/// What one node pushes of a shard.
pub struct Subscription(tonic::Streaming<wire::SubscribeEvent>);

impl Subscription {
    /// Waits for the response to a call of `Subscribe`.
    pub async fn begin(
        call: impl Future<
            Output = tonic::Result<tonic::Response<tonic::Streaming<wire::SubscribeEvent>>>,
        >,
    ) -> anyhow::Result<Subscription> {
        Ok(Subscription(timeout(SILENCE, call).await??.into_inner()))
    }

    /// The next event, whose records go to `records`.
    pub async fn next(
        &mut self,
        records: &mut Vec<history::Stored>,
    ) -> anyhow::Result<wire::SubscribeEvent> {
        let event = timeout(SILENCE, self.0.message()).await??;
        let mut event = event.ok_or_else(|| anyhow::anyhow!("the node ended the subscription"))?;
        if let Some(refusal) = event.refusal {
            anyhow::bail!("refused: {refusal:?}");
        }
        for record in event.records.drain(..) {
            records.push(stored(record.try_into()?));
        }
        Ok(event)
    }
}
