//! Records in the forms that users have: CSV and JSON lines for `put`, and KPL aggregates for
//! `tail` and the console.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::*;

/// Written by the Python package aws-kinesis-agg 1.2.3: tea for alice, coffee for bob, and cake for
/// alice.
const AGGREGATE: &str =
    "84mawgoFYWxpY2UKA2JvYhoHCAAaA3RlYRoKCAEaBmNvZmZlZRoICAAaBGNha2VLMnJwtq0stFOiZ2NvvEZe";

/// Picks some members of each object.
fn columns(objects: &[Value], names: &[&str]) -> Value {
    let row = |object: &Value| names.iter().map(|name| object[name].clone()).collect::<Value>();
    objects.iter().map(row).collect()
}

/// What `tail --json` prints of a whole stream, and its standard error.
fn tail(cluster: &Cluster, arguments: &str) -> (Vec<Value>, String) {
    let output =
        cluster.succeed(&format!("tail {arguments} --from trim-horizon --no-follow --json"), b"");
    let lines =
        stdout(&output).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    (lines, stderr(&output))
}

/// The JSON body of the response to an HTTP/1.0 request.
fn request(cluster: &Cluster, head: &str, body: &str) -> Value {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.port)).expect("it listens");
    let port = cluster.port;
    let length = body.len();
    write!(stream, "{head}\r\nhost: 127.0.0.1:{port}\r\ncontent-length: {length}\r\n\r\n{body}")
        .expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a body");
    assert!(head.contains(" 200 "), "{response}");
    serde_json::from_str(body).expect("JSON")
}

fn put_record(cluster: &Cluster, stream: &str, data: &[u8]) {
    let head = "POST / HTTP/1.0\r\ncontent-type: application/x-amz-json-1.1\r\n\
                x-amz-target: Kinesis_20131202.PutRecord";
    let body = json!({"StreamName": stream, "PartitionKey": "a", "Data": BASE64.encode(data)});
    request(cluster, head, &body.to_string());
}

#[test]
fn put_takes_keys_from_csv_and_json_lines() {
    let cluster = Cluster::start(3);
    cluster.succeed("stream create orders --shards 1 --wait", b"");
    let plain = cluster.succeed("put orders - --key-field 1 --delimiter ,", b"\"bob\",tea\n\n");
    assert!(stderr(&plain).contains("--format csv"), "{plain:?}");
    let table = b"Orders\r\nitem;customer\r\n\"a\nb\";\"alice\"\r\ntea;Smith, J\r\n\r\n";
    cluster.succeed("put orders - --format csv --key-field customer", table);
    cluster.succeed("put orders - --format jsonl --key-field to.id", b"{\"to\":{\"id\":7}}\n\n");
    cluster.succeed("put orders {\"id\":8} --format jsonl --key-field id", b"");
    let wrong = cluster.run("put orders - --format csv --key-field client", table);
    assert!(!wrong.status.success(), "{wrong:?}");
    assert!(stderr(&wrong).contains("\"customer\""), "{wrong:?}");
    let mut records = tail(&cluster, "orders").0;
    records.sort_by_key(|record| record["partition_key"].as_str().map(str::to_owned));
    let expected = json!([
        ["\"bob\"", "\"bob\",tea"],
        ["7", "{\"to\":{\"id\":7}}"],
        ["8", "{\"id\":8}"],
        ["Smith, J", "tea;Smith, J"],
        ["alice", "\"a\nb\";\"alice\""],
    ]);
    assert_eq!(columns(&records, &["partition_key", "data"]), expected);
}

/// The stream `one` has one shard, with an aggregate, a damaged one and an ordinary record. The
/// stream `two` has the aggregate in a shard that does not own the key "bob".
fn with_aggregates(slot: u16) -> Cluster {
    let cluster = Cluster::start(slot);
    cluster.succeed("stream create one --shards 1 --wait", b"");
    cluster.succeed("stream create two --shards 2 --wait", b"");
    let aggregate = BASE64.decode(AGGREGATE).expect("base64");
    for data in [&aggregate[..], &aggregate[..aggregate.len() - 1], b"plain"] {
        put_record(&cluster, "one", data);
    }
    put_record(&cluster, "two", &aggregate);
    cluster
}

#[test]
fn tail_unpacks_aggregated_records_on_request() {
    let cluster = with_aggregates(4);
    let (packed, notes) = tail(&cluster, "one");
    assert_eq!((packed.len(), &packed[0]["data_base64"]), (3, &json!(AGGREGATE)));
    assert_eq!(notes.matches("--unpack").count(), 1, "{notes}");

    let (unpacked, notes) = tail(&cluster, "one --unpack");
    let expected = json!([
        [true, 0, "alice", "tea"],
        [true, 1, "bob", "coffee"],
        [true, 2, "alice", "cake"],
        [false, 0, "a", null],
        [false, 0, "a", "plain"],
    ]);
    let names = ["aggregated", "subsequence_number", "partition_key", "data"];
    assert_eq!(columns(&unpacked, &names), expected);
    assert_eq!(unpacked[2]["sequence_number"], packed[0]["sequence_number"]);
    assert!(notes.contains("digest does not match"), "{notes}");
    let text = stdout(&cluster.succeed("tail one --from trim-horizon --no-follow --unpack", b""));
    assert!(text.contains("    0    1 bob coffee\n"), "{text}");
    assert!(text.ends_with("    0    - a plain\n"), "{text}");

    let (skipped, notes) = tail(&cluster, "two --unpack");
    assert!(skipped.is_empty(), "{notes}");
    assert!(notes.contains("skipped the 3 user records"), "{notes}");
}

#[test]
fn the_console_shows_and_finds_user_records() {
    let cluster = with_aggregates(5);
    let rows = |query: &str, count: usize| {
        let head = format!("GET /console/api/records?{query} HTTP/1.0");
        // The console reads this node's replica, which may lag.
        until(|| {
            request(&cluster, &head, "")["records"]
                .as_array()
                .filter(|it| it.len() == count)
                .cloned()
        })
    };
    let user_records = |row: &Value| {
        let records = row["aggregate"]["records"].as_array().expect("user records");
        columns(records, &["subsequence", "key", "data"])
    };
    let newest = rows("stream=one", 3);
    assert_eq!(
        user_records(&newest[2]),
        json!([[0, "alice", "tea"], [1, "bob", "coffee"], [2, "alice", "cake"]])
    );
    assert_eq!(
        columns(&newest, &["key", "is_text"]),
        json!([["a", true], ["a", false], ["a", false]])
    );
    assert!(newest[1].get("aggregate").is_none());
    assert_eq!(newest[2]["aggregate"]["is_skipped"], false);
    assert_eq!(user_records(&rows("stream=one&key=bob", 1)[0]), json!([[1, "bob", "coffee"]]));
    assert_eq!(rows("stream=two", 1)[0]["aggregate"]["is_skipped"], true);
}
