//! Clocks that were set, or that differ between nodes: what the stream gave out is not refused as
//! coming from the future, and no shard leaves the lists because of a clock.

use std::time::Duration;

use tristream_proto::domain::SequenceNumber;
use tristream_router::Error;

use super::*;

const INVALID: &str = "InvalidArgumentException";
const DAYS: Duration = Duration::from_secs(2 * 24 * 3600);
const MIDDLE: &str = "170141183460469231731687303715884105728";

impl TestServer {
    /// Puts a record into the shard that has `hash_key`, behind `number` if there is one.
    async fn put_behind(&self, hash_key: &str, number: Option<&str>) -> Got {
        let mut input = json!({
            "StreamName": "s", "PartitionKey": "k", "ExplicitHashKey": hash_key, "Data": "AAAA",
        });
        if let Some(number) = number {
            input["SequenceNumberForOrdering"] = json!(number);
        }
        self.call("PutRecord", input).await
    }

    async fn number(&self, hash_key: &str) -> String {
        let got = self.put_behind(hash_key, None).await.ok();
        got["SequenceNumber"].as_str().unwrap().to_owned()
    }

    async fn at_time(&self, shard: &str, seconds: f64) -> Got {
        let input = json!({
            "StreamName": "s", "ShardId": shard, "ShardIteratorType": "AT_TIMESTAMP", "Timestamp": seconds,
        });
        self.call("GetShardIterator", input).await
    }

    async fn count_from(&self, iterator: &Got) -> usize {
        let input = json!({"ShardIterator": iterator.ok()["ShardIterator"]});
        let page = self.call("GetRecords", input).await.ok();
        page["Records"].as_array().unwrap().len()
    }

    async fn halve(&self) {
        let input = json!({"StreamName": "s", "ShardToSplit": "0", "NewStartingHashKey": MIDDLE});
        assert_eq!(self.call("SplitShard", input).await.status, 200);
        self.fake.publish("s");
    }

    async fn listed(&self, kind: &str) -> usize {
        let input = json!({"StreamName": "s", "ShardFilter": {"Type": kind}});
        self.call("ListShards", input).await.ok()["Shards"].as_array().unwrap().len()
    }
}

#[tokio::test]
async fn a_reader_resumes_at_a_stamp_that_is_ahead_of_the_clock() {
    let server = TestServer::with_stream("s", 2).await;
    server.number("0").await;
    server.fake.clock.pass(DAYS);
    server.number("0").await;
    server.number("0").await;
    server.fake.clock.set_back(DAYS);
    let stamp = 1_790_172_800.25;
    assert_eq!(server.count_from(&server.at_time("0", stamp).await).await, 2);
    // Consumers resume all shards at one time.
    assert_eq!(server.count_from(&server.at_time("1", stamp).await).await, 0);
    for shard in ["0", "1"] {
        server.at_time(shard, stamp + 0.001).await.is_error(
            400,
            INVALID,
            "The timestampInMillis parameter cannot be greater than the currentTimestampInMillis. \
             timestampInMillis: 1790172800251, currentTimestampInMillis: 1790000000250",
        );
    }
}

#[tokio::test]
async fn a_number_that_another_nodes_clock_stamped_orders_puts() {
    let server = TestServer::with_stream("s", 2).await;
    let given = server.number("0").await;
    // A quarter of a second is enough: the number tells whole seconds.
    server.fake.clock.set_back(Duration::from_millis(251));
    for hash_key in ["0", MIDDLE] {
        server.put_behind(hash_key, Some(&given)).await.ok();
    }
    let given: SequenceNumber = given.parse().unwrap();
    let later = SequenceNumber { record_second: given.record_second + 1, ..given }.to_string();
    server.put_behind("0", Some(&later)).await.is_error(
        400,
        INVALID,
        &format!(
            "ExclusiveMinimumSequenceNumber {later} used in PutRecord on stream s under account \
             000000000000 is invalid."
        ),
    );
}

#[tokio::test]
async fn a_number_outlives_its_shard() {
    let server = TestServer::with_stream("s", 1).await;
    server.fake.clock.pass(DAYS);
    let given = server.number("0").await;
    server.halve().await;
    server.fake.expire("s", &[0]);
    server.fake.clock.set_back(DAYS);
    server.put_behind("0", Some(&given)).await.ok();
}

#[tokio::test]
async fn nothing_is_refused_for_good_while_no_shard_can_tell() {
    let server = TestServer::with_stream("s", 1).await;
    server.fake.clock.pass(DAYS);
    let given = server.number("0").await;
    server.fake.clock.set_back(DAYS);
    server.fake.fail_reads(Error::Unavailable("no quorum answered".into()));
    for got in
        [server.put_behind("0", Some(&given)).await, server.at_time("0", 1_790_172_800.25).await]
    {
        got.is_error(503, "ServiceUnavailableException", "no quorum answered");
    }
}

#[tokio::test]
async fn a_node_that_may_lack_the_newest_shards_refuses_nothing_for_good() {
    let server = TestServer::with_stream("s", 1).await;
    let given = server.number("0").await;
    let given: SequenceNumber = given.parse().unwrap();
    let later = SequenceNumber { record_second: given.record_second + 1, ..given }.to_string();
    server.fake.cut_off();
    for got in
        [server.put_behind("0", Some(&later)).await, server.at_time("0", 1_790_000_001.0).await]
    {
        let why = "cannot determine whether stream s has a newer shard";
        got.is_error(503, "ServiceUnavailableException", why);
    }
}

#[tokio::test]
async fn a_closed_shard_is_listed_until_it_has_left_the_map_whatever_the_clock_says() {
    let server = TestServer::with_stream("s", 1).await;
    server.halve().await;
    for clock in [Duration::ZERO, DAYS, Duration::from_secs(50 * 365 * 24 * 3600)] {
        server.fake.clock.pass(clock);
        assert_eq!(server.listed("AT_TRIM_HORIZON").await, 1, "{clock:?}");
        assert_eq!(server.listed("FROM_TRIM_HORIZON").await, 3, "{clock:?}");
        server.fake.clock.set_back(clock);
    }
    server.fake.expire("s", &[0]);
    assert_eq!(server.listed("AT_TRIM_HORIZON").await, 2);
    assert_eq!(server.listed("FROM_TRIM_HORIZON").await, 2);
}
