//! The faults that throttle records: what each attempt of a put gets, and which attempts are hits.

use futures::future::BoxFuture;
use tristream_base::entropy::OsEntropy;
use tristream_base::faults::{Claim, Data, Declined, Faults};
use tristream_proto::domain::StreamName;

use super::*;

/// Knows every stream.
struct AnyStream;

impl Data for AnyStream {
    fn find<'a>(&'a self, _: &'a StreamName) -> BoxFuture<'a, Result<(), Declined>> {
        Box::pin(async { Ok(()) })
    }

    fn claim(&self) -> BoxFuture<'_, Result<Claim, Declined>> {
        unreachable!("no fault destroys data")
    }

    fn flip_bit<'a>(&'a self, _: &'a StreamName) -> BoxFuture<'a, Result<(), Declined>> {
        unreachable!("no fault destroys data")
    }
}

/// How many of four records an attempt of the call `id` is refused.
async fn refused(server: &TestServer, id: &str, attempt: u32) -> u64 {
    let records = ["a", "b", "c", "d"].map(|key| json!({"PartitionKey": key, "Data": ""}));
    let body = json!({"StreamName": "s", "Records": records});
    let mut request = post("PutRecords", body.to_string());
    let headers = request.headers_mut();
    headers.insert("amz-sdk-invocation-id", id.parse().unwrap());
    headers.insert("amz-sdk-request", format!("attempt={attempt}; max=3").parse().unwrap());

    let response = server.send(request).await.json();
    if response["__type"] == "ProvisionedThroughputExceededException" {
        return 4;
    }
    response["FailedRecordCount"].as_u64().unwrap()
}

#[tokio::test]
async fn every_attempt_is_throttled_and_counted_unless_its_records_are_stored() {
    for (fault, expected) in [("partial_put", 2), ("throttle", 4)] {
        let faults = Faults::new([], Arc::new(OsEntropy), Arc::new(Metrics::new()), Tasks::new());
        let data: Arc<dyn Data> = Arc::new(AnyStream);
        faults.lend_data(Arc::downgrade(&data));
        let server = TestServer::prepared(|it| it.with_faults(faults.clone(), None)).await;
        server.create("s", 1).await;
        assert_eq!(refused(&server, "stored", 1).await, 0);

        faults.inject(&json!({"fault": fault, "stream": "s", "for_ms": 600_000})).await.unwrap();
        assert_eq!(refused(&server, "stored", 2).await, 0, "{fault}");
        assert_eq!(faults.list_local()[0]["hits"], 0, "{fault}");

        for attempt in 1..=2 {
            assert_eq!(refused(&server, "new", attempt).await, expected, "{fault}, {attempt}");
            assert_eq!(faults.list_local()[0]["hits"], attempt, "{fault}");
        }
    }
}
