//! Each fault of calls with boto3 on real nodes: what the application gets, what is stored, and
//! how many hits are counted.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tokio::time::Instant;
use tristream_blackbox::clients::boto3::Boto3;
use tristream_blackbox::clusters::processes::{Cluster, ZONES};
use tristream_faults::{Kind, Scope};

use super::{hits, run, start};

const ATTEMPTS: u32 = 2;
const DELAY: Duration = Duration::from_millis(300);
const KEYS: [&str; 4] = ["0", "1", "2", "3"];
const THROTTLED: &str = "ProvisionedThroughputExceededException";

/// What a fault does to a PutRecords of `KEYS`, and to a GetRecords.
struct Expected {
    put: Call,
    read: Call,
    refused: &'static [&'static str],
    stored: &'static [&'static str],
}

/// How a call ends.
#[derive(Clone, Copy)]
struct Call {
    /// A part of the error that boto3 raises.
    error: Option<&'static str>,
    hits: u32,
}

const UNAFFECTED: Call = Call { error: None, hits: 0 };
const CHANGED: Call = Call { error: None, hits: 1 };

/// A call whose attempts all fail.
fn retried(error: &'static str) -> Call {
    Call { error: Some(error), hits: ATTEMPTS }
}

fn expected(kind: Kind) -> anyhow::Result<Expected> {
    let unaffected = Expected { put: UNAFFECTED, read: UNAFFECTED, refused: &[], stored: &KEYS };
    let failing = |put, read| Expected { put, read, refused: &[], stored: &[] };
    Ok(match kind {
        Kind::Throttle => failing(retried(THROTTLED), retried(THROTTLED)),
        Kind::InternalError => failing(retried("InternalFailure"), retried("InternalFailure")),
        // Only a shard could tell a retried put that nothing was stored.
        Kind::Unavailable => failing(retried("InternalFailure"), retried("ServiceUnavailable")),
        Kind::ExpiredIterator => {
            let read = Call { error: Some("ExpiredIteratorException"), hits: 1 };
            Expected { read, ..unaffected }
        }
        Kind::PartialPut => {
            Expected { put: CHANGED, refused: &["1", "3"], stored: &["0", "2"], ..unaffected }
        }
        Kind::LostResponse => Expected { put: retried("ConnectionClosedError"), ..unaffected },
        Kind::SlowResponse => Expected { put: CHANGED, read: CHANGED, ..unaffected },
        Kind::FailedRecords => {
            Expected { put: CHANGED, refused: &["1", "3"], stored: &["0", "2"], ..unaffected }
        }
        Kind::EmptyPage => Expected { read: CHANGED, ..unaffected },
        Kind::DoublePut => {
            let stored = &["0", "1", "2", "3", "0", "1", "2", "3"];
            Expected { put: CHANGED, stored, ..unaffected }
        }
        // These need a closed shard, and have a test of their own.
        Kind::RecordsAtEnd | Kind::PagedShards => unaffected,
        _ => bail!("this fault of calls has no test"),
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs boto3: .ci/run aws-cli"]
async fn each_fault_of_calls_changes_what_boto3_gets_as_often_as_it_counts() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults", "--no-worker", "--stream=s:1"]).await?;
    // One node leads the shard, and the others forward the puts.
    for zone in ZONES {
        let mut boto3 = Boto3::start(&[cluster.kinesis(zone)?], 0, ATTEMPTS).await?;
        for &kind in Kind::ALL.iter().filter(|kind| kind.spec().scope == Scope::Calls) {
            let checked = check(&cluster, &mut boto3, kind).await;
            checked.with_context(|| format!("{} at {zone}", kind.name()))?;
        }
    }
    Ok(())
}

async fn check(cluster: &Cluster, boto3: &mut Boto3, kind: Kind) -> anyhow::Result<()> {
    let expected = expected(kind)?;
    let latest = json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "LATEST"});
    let iterator = boto3.invoke("get_shard_iterator", &latest).await?;
    let read = json!({"ShardIterator": iterator["response"]["ShardIterator"]});
    let records = KEYS.map(|key| json!({"PartitionKey": key, "Data": "data"}));
    let put = json!({"StreamName": "s", "Records": records});

    let is_slow = kind == Kind::SlowResponse;
    let delay = if is_slow { format!(" --by {}ms", DELAY.as_millis()) } else { String::new() };
    let name = kind.name().replace('_', "-");
    run(cluster, &format!("fault {name} --stream s --for 5m{delay}")).await?;

    let begun = Instant::now();
    let response = call(cluster, boto3, "put_records", &put, expected.put).await?;
    let code = if kind == Kind::FailedRecords { "InternalFailure" } else { THROTTLED };
    let is_refused = |(at, _): &(usize, &str)| response["Records"][at]["ErrorCode"] == code;
    let refused = KEYS.into_iter().enumerate().filter(is_refused).map(|(_, key)| key);
    ensure!(Vec::from_iter(refused) == expected.refused, "other records are refused: {response}");
    ensure!(!is_slow || begun.elapsed() >= DELAY, "the response was not delayed");

    call(cluster, boto3, "get_records", &read, expected.read).await?;

    run(cluster, "fault heal").await?;
    let page = call(cluster, boto3, "get_records", &read, UNAFFECTED).await?;
    let records = page["Records"].as_array().context("no records")?;
    let stored = Vec::from_iter(records.iter().filter_map(|it| it["PartitionKey"].as_str()));
    ensure!(stored == expected.stored, "{stored:?} are stored");
    Ok(())
}

/// Makes a call that must end as expected. Returns its response, or null.
async fn call(
    cluster: &Cluster,
    boto3: &mut Boto3,
    method: &str,
    arguments: &Value,
    expected: Call,
) -> anyhow::Result<Value> {
    let hits_before = hits(cluster).await?;
    let mut result = boto3.invoke(method, arguments).await?;

    let is_expected = match expected.error {
        Some(part) => result["error"].as_str().is_some_and(|error| error.contains(part)),
        None => result["error"].is_null(),
    };
    ensure!(is_expected, "{method} should end with {:?}: {result}", expected.error);

    let counted = hits(cluster).await? - hits_before;
    ensure!(counted == u64::from(expected.hits), "{method} counts {counted} hits: {result}");
    Ok(result["response"].take())
}
