//! DynamoDB's responses on the wire. The fake cluster has no quorum for its tables.

use super::*;

#[tokio::test]
async fn bad_input_is_refused_without_a_quorum_and_every_response_has_its_checksum() {
    let server = TestServer::new().await;
    let oversized = " ".repeat((4 << 20) + 1);
    for (operation, body, status, name) in [
        ("ListTables", "{}", 503, "ServiceUnavailableException"),
        ("GetItem", "{}", 400, "ValidationException"),
        ("GetItem", "{", 400, "SerializationException"),
        ("ListAllTables", "{}", 400, "UnknownOperationException"),
        ("PutItem", &oversized, 400, "ValidationException"),
    ] {
        let mut request = post("", body.to_owned());
        let target = format!("DynamoDB_20120810.{operation}");
        request.headers_mut().insert("x-amz-target", target.parse().unwrap());
        let got = server.send(request).await;
        assert_eq!(got.status, status, "{operation}: {got:?}");
        assert!(got.json()["__type"].as_str().unwrap().ends_with(name), "{operation}: {got:?}");
        assert_eq!(got.header("content-type"), Some("application/x-amz-json-1.0"));
        let checksum = crc32fast::hash(&got.body).to_string();
        assert_eq!(got.header("x-amz-crc32"), Some(&*checksum), "{operation}");
    }
    let metrics = server.metrics.encode();
    assert!(metrics.contains(r#"{operation="GetItem",code="ValidationException"} 1"#), "{metrics}");
}
