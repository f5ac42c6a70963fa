//! The channels under contention, and openraft's own suite for runtimes.

use std::time::Duration;

use openraft::async_runtime::watch::{Watch as _, WatchReceiver, WatchSender};
use openraft::async_runtime::{AsyncRuntime, MpscReceiver, MpscSender};
use openraft::testing::runtime::Suite;

use super::watch::Watch;
use super::{Runtime, queue};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn passes_the_suite_of_openraft() {
    Suite::<Runtime>::test_all();
}

/// Tasks on several threads pass values along a chain of full queues.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_message_or_wake_up_is_lost_between_threads() {
    const TASKS: u64 = 50;
    let (first, mut input) = queue::channel::<u64>(1);
    for _ in 0..TASKS {
        let (output, next) = queue::channel(1);
        let mut input = std::mem::replace(&mut input, next);
        let pass = async move {
            while let Some(value) = input.recv().await {
                output.send(value + 1).await.unwrap();
            }
        };
        drop(Runtime::spawn(pass));
    }
    drop(Runtime::spawn(async move {
        for value in 0..500 {
            first.send(value).await.unwrap();
        }
    }));
    let all = tokio::time::timeout(LIMIT, futures::StreamExt::collect::<Vec<_>>(input)).await;
    assert_eq!(all.unwrap(), (TASKS..TASKS + 500).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn watchers_on_other_threads_miss_no_change_and_see_the_close() {
    let (ping, mut pinged) = Watch::channel(0);
    let (pong, mut ponged) = Watch::channel(0);
    let echo = Runtime::spawn(async move {
        while pinged.changed().await.is_ok() {
            let value = *pinged.borrow_and_update();
            pong.send(value).unwrap();
        }
    });
    let rally = async {
        for value in 1..=20_000 {
            ping.send(value).unwrap();
            ponged.wait_until_ge(&value).await.unwrap();
        }
        drop(ping);
        echo.await.unwrap();
    };
    tokio::time::timeout(LIMIT, rally).await.unwrap();
}

#[tokio::test]
async fn a_loop_over_a_closed_watch_lets_other_tasks_run() {
    let other = Runtime::spawn(async {});
    let (_, mut closed) = Watch::channel(0);
    for _ in 0..1_000 {
        assert!(closed.changed().await.is_err());
    }
    assert!(other.is_finished());
}
