//! GetCallerIdentity as SDKs send it.

use super::*;

const CALL: &str = "Action=GetCallerIdentity&Version=2011-06-15";

#[tokio::test]
async fn the_caller_is_the_root_user_of_the_clusters_account() {
    let server = TestServer::new().await;
    let got = server.send(form("test/20261226/us-east-1/sts", CALL)).await;
    got.has_headers(200, "text/xml");
    let id = got.header("x-amzn-requestid").unwrap();
    let expected = format!(
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\
         <GetCallerIdentityResult><Arn>arn:aws:iam::000000000000:root</Arn><UserId>000000000000</UserId>\
         <Account>000000000000</Account></GetCallerIdentityResult>\
         <ResponseMetadata><RequestId>{id}</RequestId></ResponseMetadata></GetCallerIdentityResponse>\n"
    );
    assert_eq!(got.text(), expected);
    assert!(server.metrics.encode().contains(r#"{operation="GetCallerIdentity",code="ok"} 1"#));
}

#[tokio::test]
async fn the_signature_selects_the_account_and_the_partition() {
    let server = TestServer::new().await;
    let got = server.send(form("123456789012/20261226/cn-north-1/sts", CALL)).await;
    assert!(got.text().contains("<Arn>arn:aws-cn:iam::123456789012:root</Arn>"), "{got:?}");
    assert!(got.text().contains("<Account>123456789012</Account>"), "{got:?}");
}

#[tokio::test]
async fn a_node_that_does_not_know_its_account_yet_asks_for_a_retry() {
    let server = TestServer::new().await;
    server.api.send_replace(None);
    let got = server.send(form("test/20261226/us-east-1/sts", CALL)).await;
    assert_eq!(got.status, 503);
    assert!(got.text().contains("<Code>ServiceUnavailable</Code>"), "{got:?}");
}
