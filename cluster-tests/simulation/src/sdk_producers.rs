//! Producers that use the Kinesis API. Some of them lose responses, so that nodes get retries of
//! calls that are stored.
//!
//! Must not know faults.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{try_join, try_join_all};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;
use tristream_client::domain::limits::SHARD_WAITING_BYTES_MAX;

use super::board::{Board, Phase};
use super::clients::PUT_PAUSE_MAX_MS;
use super::sdk_call::SdkCall;

/// Most records of one PutRecords.
const BATCH_MAX: usize = 8;
/// The default of the SDKs.
const ATTEMPTS: u32 = 3;
const RESENDER_PAUSE_MAX_MS: u64 = 600;
/// The calls of a flood are nearly as large as a call can be.
const FLOOD_RECORDS: usize = 9;
const FLOOD_RECORD_BYTES: usize = 1_000_000;

/// Puts records until the audit. All producers but number 0 lose most responses, except that of a
/// call's last attempt.
pub(super) async fn producer(number: u64, seed: u64, board: Arc<Board>) -> turmoil::Result {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x4b69 ^ number << 32);
    let is_lossy = number > 0;
    let name = if is_lossy { format!("lossy-{number}") } else { "http".to_owned() };
    board.reached(Phase::Storm).await;
    let mut made = 0;
    let mut last = None;
    while board.phase() < Phase::Audit {
        let batch = board.send_batch(&name, &mut made, &mut random, BATCH_MAX);
        let attempts = if is_lossy { random.random_range(2..=ATTEMPTS) } else { ATTEMPTS };
        let mut call = SdkCall::new(&board, batch, last.as_ref(), attempts, &mut random);
        loop {
            let retry = call.attempt(random.random_range(0..3)).await?;
            let lost = (is_lossy && random.random_bool(0.8)).then_some(Duration::ZERO);
            let Some(pause) = lost.or(retry) else { break };
            if !call.has_attempts_left() {
                break;
            }
            sleep(pause + Duration::from_millis(random.random_range(20..200))).await;
        }
        last = call.end().or(last);
        sleep(Duration::from_millis(random.random_range(0..PUT_PAUSE_MAX_MS))).await;
    }
    Ok(())
}

/// Puts records until the audit, through a transport that loses the response to half of its
/// requests and then sends them again at once. No attempt follows, so each error ends a call.
pub(super) async fn resender(seed: u64, board: Arc<Board>) -> turmoil::Result {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x2e5e);
    board.reached(Phase::Storm).await;

    let mut made = 0;
    while board.phase() < Phase::Audit {
        let batch = board.send_batch("resender", &mut made, &mut random, BATCH_MAX);
        let mut call = SdkCall::new(&board, batch, None, 1, &mut random).with_resends();
        call.attempt(random.random_range(0..3)).await?;
        while random.random_bool(0.5) {
            call.resend(random.random_range(0..3)).await?;
        }
        call.end();
        sleep(Duration::from_millis(random.random_range(0..RESENDER_PAUSE_MAX_MS))).await;
    }
    Ok(())
}

/// Loses the response to one large call, and retries it while further calls fill the queue of its
/// shard.
pub(super) async fn flood(seed: u64, board: Arc<Board>) -> turmoil::Result {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xf100d);
    board.reached(Phase::Storm).await;
    let zone = random.random_range(0..3);
    let mut large_call = |number: usize, attempts| {
        let record = |at| {
            let key = "flood".to_owned();
            let padding = "x".repeat(FLOOD_RECORD_BYTES);
            let data = bytes::Bytes::from(format!("flood-{number}-{at} {padding}"));
            board.change_history(|history| {
                let id = history.intend(Some(key.clone()), data.clone());
                history.push_sent(&format!("flood-{number}"), &[id]);
                (id, key, data)
            })
        };
        SdkCall::new(&board, (0..FLOOD_RECORDS).map(record).collect(), None, attempts, &mut random)
    };
    let finish = async |mut call: SdkCall<'_>, after_ms| {
        sleep(Duration::from_millis(after_ms)).await;
        call.attempt(zone).await?;
        anyhow::Ok(call.end())
    };
    let mut first = large_call(0, 2);
    first.attempt(zone).await?;
    // The queue has room for all but one of these.
    let others = 0..=SHARD_WAITING_BYTES_MAX / (FLOOD_RECORDS * FLOOD_RECORD_BYTES);
    let others = others.map(|number| finish(large_call(number + 1, 1), 0));
    try_join(try_join_all(others), finish(first, 50)).await?;
    Ok(())
}
