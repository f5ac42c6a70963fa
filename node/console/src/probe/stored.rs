//! The highest number of a probe that a stream holds. Nodes forget their probes when they restart.
//!
//! Invariant: the work is bounded, so probes that are followed by very many records are not found.

use tristream_boxed::boxed;
use tristream_proto::domain::{StoredRecord, StreamName, Timestamp};
use tristream_router::Error;

use super::{Data, KEY};
use crate::backwards::Backwards;
use crate::{Console, Shards};

const SHARDS_MAX: usize = 32;
/// The steps of the search, which the shards share. Each reads about a megabyte at most.
const STEPS_MAX: usize = 256;

impl Console {
    /// The highest number among the newest records of a stream, or 0.
    #[boxed]
    pub async fn last_stored_probe(&self, name: &StreamName) -> Result<u64, Error> {
        let stream = self.known_stream(name)?;
        let all = Shards { only: None, skip: 0 };
        let mut replicas = self.replicas(&stream, all, Timestamp(0)).await;
        replicas.truncate(SHARDS_MAX);

        let mut last = 0;
        for (_, replica) in &replicas {
            let mut backwards = Backwards::from_tip(replica);
            for _ in 0..STEPS_MAX / replicas.len() {
                let Some(records) = backwards.step().await? else { break };
                last = records.iter().filter_map(number).fold(last, u64::max);
                // Entries in memory are read without a wait, and puts share this thread.
                tokio::task::yield_now().await;
            }
        }
        Ok(last)
    }
}

fn number(record: &StoredRecord) -> Option<u64> {
    if record.partition_key.as_str() != KEY {
        return None;
    }

    // Another producer may use the same key, with a number that no probe can follow.
    let data: Data = serde_json::from_slice(&record.data).ok()?;
    i32::try_from(data.put).is_ok().then_some(data.put)
}
