//! Which service gets a request, and in which format the errors that no operation produces are
//! returned.

use http::StatusCode;
use tristream_aws::rest::Route;
use tristream_aws::validate::{Checks, Text};
use tristream_aws::{Members, Model, Protocol};

use super::*;
use crate::services::{Caller, Handler, Operation, Outcome, Service, cloudwatch, kinesis, sts};

/// A service with the protocols that no real one combines, and with an operation that panics.
static THINGS: Service = Service {
    model: Model::new("Things", "things", &[Protocol::RestJson, Protocol::Json10, Protocol::Query])
        .with_target_prefix("Things_1")
        .with_query("1", "things"),
    handler: Handler::Table(OPERATIONS),
};
const OPERATIONS: &[Operation] = &[
    Operation::new(
        "Update",
        crate::services::Permission::AnyKey(tristream_services::access::Class::Read),
        |_, caller, input| Box::pin(update(caller, input)),
    )
    .at(Route::new("PUT", "/v1/things/{Id}", StatusCode::ACCEPTED)),
    Operation::new(
        "Panic",
        crate::services::Permission::AnyKey(tristream_services::access::Class::Read),
        |_, _, _| panic!("on purpose"),
    )
    .at(Route::new("GET", "/v1/panic", StatusCode::OK)),
];
static SERVICES: &[&Service] = &[&kinesis::SERVICE, &cloudwatch::SERVICE, &sts::SERVICE, &THINGS];

async fn update(caller: Caller<'_>, mut input: Members) -> Outcome {
    let id = input.text("Id")?;
    let size = input.integer("Size")?;
    let color = input.text("Color")?;
    let mut checks = Checks::new();
    checks.text("id", id.as_deref(), Text::new(1, 5));
    checks.finish()?;
    let output = Members::new().with_some("Id", id).with_some("Size", size);
    Ok(Some(output.with_some("Color", color).with("Region", caller.region)))
}

async fn server(limits: Limits) -> TestServer {
    TestServer::made(limits, |server| Server { services: SERVICES, ..server }).await
}

fn scope(service: &str) -> String {
    if service.is_empty() { String::new() } else { format!("key/20261226/eu-west-1/{service}") }
}

fn rest(method: &str, path: &str, service: &str, body: &str) -> Request<Full<Bytes>> {
    let head = Request::builder().method(method).uri(format!("http://localhost{path}"));
    signed(head, &scope(service), body)
}

fn targeted(target: &str, path: &str, service: &str) -> Request<Full<Bytes>> {
    let content_type = if target.starts_with("Kinesis") { JSON } else { JSON_1_0 };
    let head = Request::post(format!("http://localhost{path}")).header("x-amz-target", target);
    signed(head.header("content-type", content_type), &scope(service), "{}")
}

const JSON_1_0: &str = "application/x-amz-json-1.0";
const METRICS_PATH: &str = "/service/GraniteServiceVersion20100801/operation/PutMetricData";

/// Sends each request, and checks the status, the content type and a part of the body.
async fn check<const N: usize>(
    server: &TestServer,
    status: u16,
    rows: [(Request<Full<Bytes>>, &str, &str); N],
) {
    for (request, content_type, part) in rows {
        let sent = format!("{request:?}");
        let got = server.send(request).await;
        let head = (got.status, got.header("content-type").unwrap_or_default());
        assert_eq!(head, (status, content_type), "{sent}: {got:?}");
        assert!(String::from_utf8_lossy(&got.body).contains(part), "{sent}: {got:?}");
    }
}

#[tokio::test]
async fn a_rest_route_binds_the_path_the_query_and_the_body() {
    let server = server(Limits::default()).await;
    let got =
        server.send(rest("PUT", "/v1/things/a%2Fb?Size=7", "things", r#"{"Color":"red"}"#)).await;
    got.has_headers(202, "application/json");
    assert_eq!(got.json(), json!({"Id": "a/b", "Size": 7, "Color": "red", "Region": "eu-west-1"}));

    let got = server.send(rest("PUT", "/v1/things/a", "", "")).await;
    assert_eq!((got.status, got.json()), (202, json!({"Id": "a", "Region": "us-east-1"})));
    for (path, body, name) in [
        ("/v1/things/too-long", "", "ValidationException"),
        ("/v1/things/a?Size=x", "", "SerializationException"),
        ("/v1/things/a", "{", "SerializationException"),
        ("/v1/other", "", "UnknownOperationException"),
    ] {
        let got = server.send(rest("PUT", path, "things", body)).await;
        assert_eq!((got.status, got.header("x-amzn-errortype")), (400, Some(name)), "{path}");
    }
    assert_eq!(server.send(rest("DELETE", "/v1/things/a", "", "")).await.status, 403);
}

#[tokio::test]
async fn the_target_decides_before_the_path_and_the_scope() {
    let rows = [
        (targeted("Kinesis_20131202.ListStreams", METRICS_PATH, "sts"), JSON, "StreamNames"),
        (targeted("Things_1.Update", "/", "kinesis"), JSON_1_0, "eu-west-1"),
    ];
    check(&server(Limits::default()).await, 200, rows).await;
}

#[tokio::test]
async fn a_form_without_a_fitting_scope_finds_its_service_by_its_fields() {
    let identity = "<Account>000000000000</Account>";
    let rows = [
        (form("", "Action=GetCallerIdentity&Version=2011-06-15"), "text/xml", identity),
        (form("", "Action=GetCallerIdentity"), "text/xml", identity),
        (form(&scope("kinesis"), "Action=GetCallerIdentity"), "text/xml", identity),
        (form("", "Action=Update&Size=7"), "text/xml", "<UpdateResult><Size>7</Size>"),
    ];
    check(&server(Limits::default()).await, 200, rows).await;
}

#[tokio::test]
async fn an_unknown_operation_is_reported_by_the_service_that_was_called() {
    let of_sts = "<Code>InvalidAction</Code><Message>Tristream does not support the STS operation \
                  GetSessionToken.</Message>";
    let of_cloudwatch = "Tristream does not support the CloudWatch operation";
    let of_nobody = "<ErrorResponse><Error><Type>Sender</Type><Code>InvalidAction</Code><Message>Tristream \
                     does not support the service that has the operation GetUser.</Message>";
    let rows = [
        (form(&scope("sts"), "Action=GetSessionToken"), "text/xml", of_sts),
        (form("", "Action=GetSessionToken&Version=2011-06-15"), "text/xml", of_sts),
        (form(&scope("sts"), "a=b"), "text/xml", "names no STS operation"),
        (form(&scope("monitoring"), "Action=GetCallerIdentity"), "text/xml", of_cloudwatch),
        (
            targeted("GraniteServiceVersion20100801.DescribeAlarms", "/", ""),
            JSON_1_0,
            of_cloudwatch,
        ),
        (form("", "Action=GetUser&Version=2010-05-08"), "text/xml", of_nobody),
        (targeted("Things_1.Delete", "/", ""), JSON_1_0, "not support the Things operation Delete"),
        (targeted("Things_2.Update", "/", "things"), JSON_1_0, "names no Things operation"),
    ];
    check(&server(Limits::default()).await, 400, rows).await;
}

#[tokio::test]
async fn overload_is_reported_in_the_format_of_the_service() {
    let code = "<Code>ServiceUnavailable</Code>";
    let name = "ServiceUnavailableException";
    let without_budget = Limits::default();
    let _unsent = without_budget.responses.charge(without_budget.responses.budget_bytes());
    let without_permits = Limits { requests_max: 0, ..Limits::default() };
    for limits in [without_budget, without_permits] {
        let rows = [
            (targeted("Kinesis_20131202.ListStreams", "/healthz", ""), JSON, name),
            (targeted("GraniteServiceVersion20100801.PutMetricData", "/", ""), JSON_1_0, name),
            (rest("POST", METRICS_PATH, "", "x"), "application/cbor", name),
            (form(&scope("sts"), "Action=GetCallerIdentity"), "text/xml", "sts.amazonaws.com"),
            (form("", "Action=GetCallerIdentity"), "text/xml", code),
            (rest("PUT", "/v1/things/a", "", ""), "application/json", name),
        ];
        check(&server(limits).await, 503, rows).await;
    }
}

#[tokio::test]
async fn a_panic_is_reported_in_the_format_of_the_service() {
    let json = r#"{"__type":"InternalFailure"}"#;
    let xml = "xmlns=\"things\"><Error><Type>Receiver</Type><Code>InternalFailure</Code></Error>";
    let rows = [
        (targeted("Things_1.Panic", "/", ""), JSON_1_0, json),
        (form(&scope("things"), "Action=Panic"), "text/xml", xml),
        (rest("GET", "/v1/panic", "", ""), "application/json", json),
    ];
    check(&server(Limits::default()).await, 500, rows).await;
}
