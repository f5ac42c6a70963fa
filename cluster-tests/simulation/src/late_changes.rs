//! A client whose first attempts to create and delete streams arrive after their retries, when it
//! has already undone what they ask for.
//!
//! It learns whether a stream exists by deleting it, because descriptions may be stale. Must not
//! know faults.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::sleep;
use tristream_raw_http::Answer;

use super::board::{Board, Phase};
use super::kinesis::{call, names};
use super::names::AZS;

const CREATE: &str = "CreateStream";
const DELETE: &str = "DeleteStream";
const PAUSE: Duration = Duration::from_millis(200);
const ROUND_PAUSE: Duration = Duration::from_millis(1_500);

/// Plays one order of calls after the other, each on a stream of its own, until the faults end.
pub(super) async fn run(seed: u64, board: Arc<Board>) -> turmoil::Result {
    let mut client =
        Client { random: SmallRng::seed_from_u64(seed ^ 0x1a7e), stream: String::new() };
    board.reached(Phase::Storm).await;

    let mut round = 0;
    while board.phase() == Phase::Storm {
        round += 1;
        client.stream = format!("late-{round}");
        let operation = if client.random.random_bool(0.5) { CREATE } else { DELETE };
        let is_retry_refused = client.random.random_bool(0.5);

        if client.late_attempt_has_effect(operation, is_retry_refused).await {
            let stream = &client.stream;
            let text = format!("late_attempts_do_nothing BROKEN: a late {operation} of {stream}");
            board.late_change.get_or_init(|| text);
        }
        board.count("late_changes", 1);
        sleep(ROUND_PAUSE).await;
    }
    Ok(())
}

struct Client {
    random: SmallRng,
    stream: String,
}

impl Client {
    /// Makes a call whose first attempt is delayed, then one with the opposite effect, and then
    /// lets that first attempt arrive. The stream exists neither before nor afterward.
    async fn late_attempt_has_effect(&mut self, operation: &str, is_retry_refused: bool) -> bool {
        let is_deletion = operation == DELETE;
        let exists_at_first = if is_deletion { !is_retry_refused } else { is_retry_refused };
        if exists_at_first {
            self.create().await;
        }

        let id = self.new_id();
        self.finish(operation, &id, 2).await;
        self.remove().await;
        if is_deletion {
            self.create().await;
        }

        self.attempt(operation, &id, 1).await;
        let exists = self.new_call(DELETE).await.status == 200;
        exists != is_deletion
    }

    async fn create(&mut self) {
        while self.new_call(CREATE).await.status != 200 {
            sleep(PAUSE).await;
        }
    }

    /// Deletes the stream if it exists, and waits until it is gone.
    async fn remove(&mut self) {
        while !names(&self.new_call(DELETE).await, "ResourceNotFoundException") {
            sleep(PAUSE).await;
        }
    }

    async fn new_call(&mut self, operation: &str) -> Answer {
        let id = self.new_id();
        self.finish(operation, &id, 1).await
    }

    /// Makes the attempts of a call from `number` on, until one gets a result.
    async fn finish(&mut self, operation: &str, id: &str, mut number: u32) -> Answer {
        loop {
            if let Some(result) = self.attempt(operation, id, number).await {
                return result;
            }
            number += 1;
            sleep(PAUSE).await;
        }
    }

    /// The response, unless an SDK would retry.
    async fn attempt(&mut self, operation: &str, id: &str, number: u32) -> Option<Answer> {
        let body = json!({ "StreamName": self.stream, "ShardCount": 1 });
        let counted = format!("attempt={number}");
        let headers = [("amz-sdk-invocation-id", id), ("amz-sdk-request", &counted)];
        let zone = self.random.random_range(0..AZS.len());

        let response = call(zone, operation, &body, Some(&headers)).await.ok()?;
        let is_retried = response.status >= 500 || names(&response, "LimitExceededException");
        (!is_retried).then_some(response)
    }

    fn new_id(&mut self) -> String {
        format!("{:032x}", self.random.random::<u128>())
    }
}
