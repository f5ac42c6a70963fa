//! Responses and the node's budget for them.

use super::*;

#[tokio::test]
async fn only_puts_and_health_checks_go_on_while_unsent_responses_exhaust_the_budget() {
    let limits = Limits::default();
    let budget = limits.responses.clone();
    let server = TestServer::with(limits).await;
    server.create("s", 1).await;
    let unsent = budget.charge(budget.budget_bytes());
    assert_eq!(server.call("ListStreams", json!({})).await.status, 503);
    let put = json!({ "StreamName": "s", "PartitionKey": "k", "Data": "eA==" });
    assert_eq!(server.call("PutRecord", put).await.status, 200);
    assert_eq!(server.get("/healthz").await.status, 200);
    drop(unsent);
    assert_eq!(server.call("ListStreams", json!({})).await.status, 200);
}
