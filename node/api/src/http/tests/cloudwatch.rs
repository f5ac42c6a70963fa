//! PutMetricData as SDKs send it, in each protocol.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::request::Builder;

use super::*;

const TARGET: &str = "GraniteServiceVersion20100801.PutMetricData";
const PATH: &str = "/service/GraniteServiceVersion20100801/operation/PutMetricData";
const FORM: &str = "application/x-www-form-urlencoded; charset=utf-8";

fn query() -> Builder {
    Request::post("http://localhost/").header("content-type", FORM)
}

fn json() -> Builder {
    let request = Request::post("http://localhost/").header("x-amz-target", TARGET);
    request.header("content-type", "application/x-amz-json-1.0")
}

fn cbor() -> Builder {
    let request = Request::post(format!("http://localhost{PATH}"));
    request.header("content-type", "application/cbor").header("smithy-protocol", "rpc-v2-cbor")
}

async fn send(server: &TestServer, head: Builder, body: &[u8]) -> Got {
    server.send(head.body(Full::new(Bytes::copy_from_slice(body))).unwrap()).await
}

fn packed(body: &[u8]) -> Vec<u8> {
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(body).unwrap();
    packer.finish().unwrap()
}

#[tokio::test]
async fn each_protocol_is_answered_and_all_add_up() {
    let server = TestServer::new().await;
    let form = b"Action=PutMetricData&Version=2010-08-01&Namespace=KPL&MetricData.member.1.MetricName=Records\
                 &MetricData.member.1.Unit=Count&MetricData.member.1.Dimensions.member.1.Name=StreamName\
                 &MetricData.member.1.Dimensions.member.1.Value=orders\
                 &MetricData.member.1.StatisticValues.SampleCount=2&MetricData.member.1.StatisticValues.Sum=10\
                 &MetricData.member.1.StatisticValues.Minimum=4&MetricData.member.1.StatisticValues.Maximum=6";
    let got = send(&server, query(), form).await;
    let id = got.header("x-amzn-requestid").unwrap();
    let text = String::from_utf8_lossy(&got.body);
    assert_eq!(got.status, 200, "{text}");
    assert!(text.contains(&format!("<RequestId>{id}</RequestId>")), "{text}");
    assert_eq!(got.header("content-type"), Some("text/xml"));

    let input = json!({"Namespace": "KPL", "MetricData": [{
        "MetricName": "Records", "Unit": "Count", "Value": 5,
        "Dimensions": [{"Name": "StreamName", "Value": "orders"}],
    }]});
    let input = input.to_string();
    let got =
        send(&server, json().header("content-encoding", "gzip"), &packed(input.as_bytes())).await;
    assert_eq!((got.status, &got.body[..]), (200, &b"{}"[..]));

    // {"Namespace": "KPL", "MetricData": [_ {"MetricName": "Records", "Unit": "Count", "Value":
    // 7.5,
    //   "Dimensions": [{"Name": "StreamName", "Value": "orders"}], "Timestamp": 1(0)}]}
    let input = b"\xa2\x69Namespace\x63KPL\x6aMetricData\x9f\xa5\x6aMetricName\x67Records\x64Unit\x65Count\
                  \x65Value\xf9\x47\x80\x6aDimensions\x81\xa2\x64Name\x6aStreamName\x65Value\x66orders\
                  \x69Timestamp\xc1\0\xff";
    let got = send(&server, cbor(), input).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    assert_eq!(got.header("smithy-protocol"), Some("rpc-v2-cbor"));

    let page = server.get("/metrics").await;
    let page = String::from_utf8_lossy(&page.body);
    let labels = r#"{namespace="KPL",metric="Records",unit="Count",dimension_StreamName="orders"}"#;
    assert!(page.contains(&format!("tristream_cloudwatch_samples_total{labels} 4.0\n")), "{page}");
    assert!(page.contains(&format!("tristream_cloudwatch_summed{labels} 22.5\n")), "{page}");
    assert!(page.contains(r#"{operation="PutMetricData",code="ok"} 3"#), "{page}");
}

#[tokio::test]
async fn errors_have_the_form_of_their_protocol() {
    let server = TestServer::new().await;
    let text = "The parameter Namespace is required.";
    let got = send(&server, query(), b"Action=PutMetricData").await;
    let body = String::from_utf8_lossy(&got.body);
    assert_eq!(got.status, 400);
    assert!(body.contains("<Code>MissingParameter</Code>"), "{body}");
    assert!(body.contains(text), "{body}");

    let got = send(&server, json(), b"{}").await;
    let name = "MissingRequiredParameterException";
    assert_eq!((got.status, got.json()), (400, json!({"__type": name, "message": text})));
    assert_eq!(got.header("x-amzn-query-error"), Some("MissingParameter;Sender"));

    let got = send(&server, cbor(), b"\xa0").await;
    assert_eq!((got.status, got.header("content-type")), (400, Some("application/cbor")));
    assert!(got.body.starts_with(b"\xa2\x66__type\x78\x21MissingRequired"), "{got:?}");
    assert_eq!(got.header("x-amzn-query-error"), Some("MissingParameter;Sender"));
}

#[tokio::test]
async fn bad_bodies_are_refused_and_small_ones_stay_small() {
    let server = TestServer::new().await;
    let bomb = packed(&vec![b' '; 100 << 20]);
    let gzip = |head: Builder| head.header("content-encoding", "gzip");
    assert_eq!(send(&server, gzip(json()), &bomb).await.status, 413);
    for (head, body) in [
        (gzip(json()), &b"no gzip"[..]),
        (json().header("content-encoding", "br"), b"{}"),
        (json(), b"{"),
        (json(), b""),
        (cbor(), b"\xa1"),
        (cbor(), b""),
        (gzip(query()), b"x"),
    ] {
        assert_eq!(send(&server, head, body).await.status, 400, "{body:?}");
    }
    let other = json().body(Full::new(Bytes::from("{}"))).unwrap();
    let (mut parts, body) = other.into_parts();
    parts
        .headers
        .insert("x-amz-target", "GraniteServiceVersion20100801.DescribeAlarms".parse().unwrap());
    let got = server.send(Request::from_parts(parts, body)).await;
    assert_eq!((got.status, &got.json()["__type"]), (400, &json!("UnknownOperationException")));
}

#[tokio::test]
async fn what_is_not_for_cloudwatch_is_answered_by_kinesis() {
    let server = TestServer::new().await;
    assert_eq!(send(&server, query(), b"a=b").await.status, 403);
    let got = send(&server, Request::post(format!("http://localhost{PATH}x/y")), b"{}").await;
    assert_eq!(got.status, 400, "an operation of CloudWatch that nobody knows");
    let mut lists = post("ListStreams", "{}");
    *lists.uri_mut() = "http://localhost/service/other/operation/x".parse().unwrap();
    server.send(lists).await.ok();
}

#[tokio::test]
async fn an_empty_list_is_the_same_as_an_absent_one() {
    let server = TestServer::new().await;
    let datum = |at: &str, rest: &str| format!("{at}.MetricName=m&{at}.{rest}");
    let own = "MetricData.member.1";
    let entity = "EntityMetricData.member.1.MetricData.member.1";
    for fields in [
        format!("{}&{own}.Dimensions=", datum(own, "Value=1")),
        format!("{}&{own}.Values=&{own}.Counts=", datum(own, "Value=1")),
        format!("{}&{own}.Counts=", datum(own, "Values.member.1=1")),
        format!("{}&EntityMetricData=", datum(own, "Value=1")),
        format!("{}&MetricData=", datum(entity, "Value=1")),
    ] {
        let form = format!("Action=PutMetricData&Namespace=n&{fields}");
        let got = send(&server, query(), form.as_bytes()).await;
        assert_eq!(got.status, 200, "{fields}: {got:?}");
    }
    let datum =
        json!({"MetricName": "m", "Value": 1, "Dimensions": [], "Values": [], "Counts": []});
    let input = json!({"Namespace": "n", "MetricData": [datum]}).to_string();
    assert_eq!(send(&server, json(), input.as_bytes()).await.status, 200);
    let page = server.get("/metrics").await;
    let samples = r#"tristream_cloudwatch_samples_total{namespace="n",metric="m",unit="None"} 6.0"#;
    assert!(String::from_utf8_lossy(&page.body).contains(samples), "{page:?}");

    let got = send(&server, query(), b"Action=PutMetricData&Namespace=n&MetricData=").await;
    assert!(String::from_utf8_lossy(&got.body).contains("MetricData is required"), "{got:?}");
}

#[tokio::test]
async fn the_largest_valid_request_is_accepted_even_before_the_node_is_ready() {
    let server = TestServer::new().await;
    server.api.send_replace(None);
    let dimension = |number: u32| json!({"Name": format!("d{number}"), "Value": "v"});
    let datum = json!({
        "MetricName": "m", "Unit": "Count", "Timestamp": 1, "StorageResolution": 1,
        "Values": vec![1; 150], "Counts": vec![1; 150], "Dimensions": Vec::from_iter((0..30).map(dimension)),
    });
    let data = vec![datum.to_string(); 1_000].join(",");
    let input = format!(r#"{{"Namespace":"n","MetricData":[{data}]}}"#);
    let got = send(&server, json(), input.as_bytes()).await;
    assert_eq!(got.status, 200, "{got:?}");
}
