//! A leader encrypts, and stores nothing while it lacks a key.

use tristream_base::kms::KeyError;

use super::*;

async fn refusal(bench: &Bench) -> AppendError {
    let put = bench.put_within(&["a"], Duration::from_secs(1)).await.expect("no panic");
    assert!(bench.group.script.lock().proposed.is_empty(), "a batch was proposed");
    put.expect_err("refused")
}

async fn next_epoch(bench: &Bench) -> Option<u32> {
    let _put = bench.put(&["a"]).await;
    until(|| !bench.group.script.lock().proposed.is_empty()).await;
    command::key_epoch(&bench.group.script.lock().proposed[0].command).expect("an append")
}

#[tokio::test(start_paused = true)]
async fn a_missing_key_refuses_puts_without_effect() {
    let bench = bench(leading(1, true));
    *bench.keys.newest.lock() = (2, true);
    *bench.keys.failure.lock() = Some(KeyError::Unavailable("away".to_owned()));
    assert_eq!(refusal(&bench).await, AppendError::Unavailable("away".to_owned()));
    *bench.keys.failure.lock() = Some(KeyError::Refused("disabled".to_owned()));
    assert_eq!(refusal(&bench).await, AppendError::KeyRefused("disabled".to_owned()));
    *bench.keys.failure.lock() = None;
    assert_eq!(next_epoch(&bench).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_whose_metadata_lags_behind_the_fence_stores_nothing() {
    for (caught_up, epoch) in [((2, true), Some(2)), ((2, false), None)] {
        let bench = bench(leading(2, true));
        bench.applied(1, &command::fence(2, 1));
        for lagging in [(0, false), (1, true), (1, false)] {
            *bench.keys.newest.lock() = lagging;
            assert!(matches!(refusal(&bench).await, AppendError::Unavailable(_)));
        }
        *bench.keys.newest.lock() = caught_up;
        assert_eq!(next_epoch(&bench).await, epoch);
    }
}
