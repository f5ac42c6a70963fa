//! The stream of a bench: made before it, and deleted after it, also when the bench fails or is
//! interrupted.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, sleep};
use tristream_client::{Client, StreamDescription, StreamStatus};
use tristream_proto::domain::StreamName;

use crate::endpoints::{Endpoints, explain};
use crate::screen;
use crate::stop_signals::StopSignals;

/// Longest wait until the stream is active, and until a change of it is done.
const CHANGE_MAX: Duration = Duration::from_secs(120);
/// Pause between two questions whether it is.
const CHECK_PAUSE: Duration = Duration::from_millis(20);

/// A cluster, and the stream that the bench works with.
pub(super) struct Ground<'a> {
    pub(super) endpoints: &'a Endpoints,
    /// For everything that is not measured. The load has clients of its own, which learn of a new
    /// map like any other.
    pub(super) control: Client,
    pub(super) stream: StreamName,
}

impl<'a> Ground<'a> {
    /// Runs `bench` with an active stream of this many shards. `name` is part of the stream's.
    pub(super) async fn with<T>(
        endpoints: &'a Endpoints,
        name: &str,
        shards: u32,
        bench: impl AsyncFnOnce(&Ground<'a>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let control = endpoints.client()?;
        let stream = format!("bench-{name}-{:08x}", rand::random::<u32>()).parse()?;
        let mut signals = StopSignals::listen()?;
        let ground = Ground { endpoints, control, stream };
        let created = ground.control.create_stream(&ground.stream, Some(shards)).await;
        created.map_err(|error| explain(error, endpoints))?;
        let run = async {
            ground.wait(|now| now.status == StreamStatus::Active).await?;
            bench(&ground).await
        };
        let done = tokio::select! {
            done = run => done,
            () = signals.next() => Err(anyhow::anyhow!("interrupted")),
        };
        if let Err(error) = ground.control.delete_stream(&ground.stream).await {
            screen::say(format!("cannot delete {}: {error} (delete it manually)", ground.stream));
        }
        done
    }

    /// Waits until `done` holds for the stream.
    pub(super) async fn wait(
        &self,
        done: impl Fn(&StreamDescription) -> bool,
    ) -> anyhow::Result<Arc<StreamDescription>> {
        let until = Instant::now() + CHANGE_MAX;
        loop {
            let now = self.control.describe_stream(&self.stream).await;
            let now = now.map_err(|error| explain(error, self.endpoints))?;
            if done(&now) {
                return Ok(now);
            }
            if Instant::now() >= until {
                bail!("not finished within {} s: see `tristream status`", CHANGE_MAX.as_secs());
            }
            // An answer names every shard.
            sleep(CHECK_PAUSE * (1 + now.map.shards().len() as u32 / 200)).await;
        }
    }
}
