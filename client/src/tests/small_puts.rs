//! Tests small puts that many callers make at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tristream_proto::domain::{PartitionKey, Record, StreamName};

use super::fake::{Fake, INVALID, options};
use crate::{Client, Error};

const CALLERS: usize = 200;

async fn put(client: &Client, data: &str) -> Result<(), Error> {
    let orders: StreamName = "orders".parse().expect("a name");
    let partition_key = PartitionKey::new("k").expect("a key");
    let data = data.to_owned().into();
    let record = Record { partition_key, explicit_hash_key: None, origin: None, data };
    client.put(&orders, record).await.map(drop)
}

#[tokio::test]
async fn puts_of_many_callers_share_requests() {
    let fake = Fake::start(1).await;
    let client = fake.client(&[1], options());
    put(&client, "warm").await.expect("stored");
    let texts: Vec<String> = (0..CALLERS).map(|caller| caller.to_string()).collect();
    let outcomes = join_all(texts.iter().map(|text| put(&client, text))).await;
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    let mut stored = fake.stored(0);
    stored.sort_by_key(|text| text.parse::<usize>().unwrap_or(usize::MAX));
    assert_eq!(stored[..CALLERS], texts, "each once");
    let requests = fake.state.lock().asked.len();
    assert!(requests < CALLERS / 4, "{requests} requests");
}

#[tokio::test]
async fn batches_that_scatter_share_requests_and_keep_the_order_of_each_key() {
    const SHARDS: u32 = 20;
    const CALLERS: usize = 400;
    let fake = Fake::start(SHARDS).await;
    let client = fake.client(&[1], options());
    put(&client, "warm").await.expect("stored");
    let orders: StreamName = "orders".parse().expect("a name");
    // Each of 20 keys has two records in a batch.
    let batch = |caller: usize| {
        let record = |at: usize| {
            let key = format!("{caller}-{}", at % 20);
            let partition_key = PartitionKey::new(&key);
            let data = format!("{key} {}", at / 20);
            let partition_key = partition_key.expect("a key");
            Record { partition_key, explicit_hash_key: None, origin: None, data: data.into() }
        };
        client.put_batch(&orders, (0..40).map(record).collect())
    };
    let outcomes = join_all((0..CALLERS).map(batch)).await.concat();
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    let mut turns: BTreeMap<String, String> = BTreeMap::new();
    for text in (0..SHARDS).flat_map(|shard| fake.stored(shard)) {
        if let Some((key, turn)) = text.split_once(' ') {
            turns.entry(key.to_owned()).or_default().push_str(turn);
        }
    }
    assert_eq!(turns.into_values().collect::<Vec<_>>(), vec!["01"; 20 * CALLERS]);
    // Alone, each batch takes about thirteen. The first ones do, up to 512 requests.
    let requests = fake.state.lock().asked.len();
    assert!(requests < 4 * CALLERS, "{requests} requests");
}

#[tokio::test]
async fn a_put_whose_caller_has_gone_is_not_stored_later() {
    let fake = Fake::start(1).await;
    let client = fake.client(&[1], options());
    put(&client, "warm").await.expect("stored");
    fake.state.lock().paused.insert(1);
    // The first ones are on their way, and the next ones wait behind them.
    let stays = join_all((0..5).map(|_| put(&client, "stays")));
    let goes = async {
        let puts = join_all((0..5).map(|_| put(&client, "gone")));
        let ended = tokio::time::timeout(Duration::from_millis(50), puts).await;
        fake.state.lock().paused.clear();
        assert!(ended.is_err(), "{ended:?}");
    };
    let (stayed, ()) = tokio::join!(stays, goes);
    assert!(stayed.iter().all(Result::is_ok), "{stayed:?}");
    put(&client, "last").await.expect("stored");
    assert!(!fake.stored(0).contains(&"gone".to_owned()), "{:?}", fake.stored(0));
}

#[tokio::test]
async fn an_invalid_record_spoils_no_other_callers_put() {
    let fake = Fake::start(1).await;
    let client = fake.client(&[1], options());
    put(&client, "warm").await.expect("stored");
    let puts = (0..CALLERS).map(|caller| {
        let client = &client;
        let data = if caller == 77 { INVALID } else { "good" };
        async move { (data, put(client, data).await) }
    });
    let outcomes = tokio::time::timeout(Duration::from_secs(30), join_all(puts)).await;
    for (data, outcome) in outcomes.expect("an answer for each") {
        match data {
            INVALID => assert!(matches!(outcome, Err(Error::Invalid(_))), "{outcome:?}"),
            _ => assert_eq!(outcome, Ok(())),
        }
    }
    assert_eq!(fake.stored(0).len(), CALLERS);
}
