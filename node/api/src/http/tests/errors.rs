//! The errors of the API: those that AWS was seen to answer, byte by byte. Left out:
//! authentication; members of the type Long, which no input has; and what AWS has since replaced
//! (XML errors for unknown targets, the limit of 5 MB).
//!
//! The tables in `errors/` have a paragraph for each: the operation with its input, and the answer,
//! indented. Requests in one paragraph have the same answer. `<WORDS>` stand for what is long or
//! differs each time. Each request is sent in JSON and in CBOR, and changes nothing. `requests.rs`
//! has the errors of requests that reach no operation, and `subscribing.rs` the exceptions within a
//! subscription.

mod requests;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tristream_base::clock::{Clock, SystemClock};
use tristream_base::quotas::{Calls, Figures};
use tristream_base::trust::{Held, Posture, Stage};
use tristream_proto::sigv4;
use tristream_router::Error;
use tristream_security::Secret;
use tristream_security::authority::NodeTls;

use super::*;

/// What the words of the tables stand for.
type Words = Vec<(String, String)>;

#[tokio::test]
async fn members_of_another_type() {
    usual().await.answers(include_str!("errors/types.txt")).await;
}

#[tokio::test]
async fn members_that_break_constraints() {
    usual().await.answers(include_str!("errors/constraints.txt")).await;
}

#[tokio::test]
async fn streams_and_their_settings() {
    usual().await.answers(include_str!("errors/streams.txt")).await;
}

#[tokio::test]
async fn shards() {
    usual().await.answers(include_str!("errors/shards.txt")).await;
}

#[tokio::test]
async fn records() {
    usual().await.answers(include_str!("errors/records.txt")).await;
}

#[tokio::test]
async fn limits() {
    at_its_limits().await.answers(include_str!("errors/limits.txt")).await;
}

#[tokio::test]
async fn quirks() {
    let world = usual().await;
    let server = &world.server;
    let api = Api { aws_quirks: true, ..Api::clone(&server.fake.api()) };
    server.api.send_replace(Some(Arc::new(api)));
    let stream = "arn:aws:kinesis:us-east-1:000000000000:stream/s";
    let consumer = json!({"StreamARN": stream, "ConsumerName": "new"});
    server.call("RegisterStreamConsumer", consumer.clone()).await.ok();
    world.answers(include_str!("errors/quirks.txt")).await;
    for status in ["CREATING", "ACTIVE"] {
        let described = server.call("DescribeStreamConsumer", consumer.clone()).await.ok();
        assert_eq!(described["ConsumerDescription"]["ConsumerStatus"], status);
        let listed = server.call("ListStreamConsumers", json!({"StreamARN": stream})).await.ok();
        assert_eq!(listed["Consumers"][0]["ConsumerStatus"], status);
        server.fake.clock.pass(Duration::from_secs(5));
    }
}

/// A server, and the words for what it has.
struct World {
    server: TestServer,
    words: Words,
}

/// Streams in every state that an error depends on. Their names tell it. The one called `rich` has
/// all that a stream may have.
async fn usual() -> World {
    let server = TestServer::with_stream("s", 3).await;
    for name in ["creating", "updating", "deleting", "deleted", "smaller", "again", "split", "rich"]
    {
        server.create(name, 2).await;
    }
    let tags: Value =
        (0..50).map(|n| (n.to_string(), json!(""))).collect::<serde_json::Map<_, _>>().into();
    let rich = "arn:aws:kinesis:us-east-1:000000000000:stream/rich";
    for (operation, input) in [
        ("CreateStream", json!({"StreamName": "demand"})),
        (
            "SplitShard",
            json!({"StreamName": "split", "ShardToSplit": "0", "NewStartingHashKey": "77"}),
        ),
        ("AddTagsToStream", json!({"StreamName": "rich", "Tags": tags})),
        (
            "IncreaseStreamRetentionPeriod",
            json!({"StreamName": "rich", "RetentionPeriodHours": 25}),
        ),
        (
            "IncreaseStreamRetentionPeriod",
            json!({"StreamName": "updating", "RetentionPeriodHours": 25}),
        ),
        ("RegisterStreamConsumer", json!({"StreamARN": rich, "ConsumerName": "c"})),
    ] {
        assert_eq!(server.call(operation, input).await.status, 200, "{operation}");
    }
    server.fake.set_status("demand", StreamStatus::Active);
    server.fake.publish("split");

    let mut words = long_words();
    words.push(("<expired iterator>".to_owned(), server.iterator_of_stream("s").await));
    server.fake.clock.pass(Duration::from_millis(300_001));
    for name in ["deleting", "deleted", "smaller", "again"] {
        words.push((format!("<iterator of {name}>"), server.iterator_of_stream(name).await));
    }
    for name in ["deleted", "smaller", "again"] {
        server.fake.forget(name);
    }
    server.create("smaller", 1).await;
    server.create("again", 2).await;
    for (name, status) in [
        ("creating", StreamStatus::Creating),
        ("updating", StreamStatus::Updating),
        ("deleting", StreamStatus::Deleting),
    ] {
        server.fake.set_status(name, status);
    }
    World { server, words }
}

/// No more shards, calls, records or bytes.
async fn at_its_limits() -> World {
    let server = TestServer::with_stream("s", 3).await;
    server.create("others", 197).await;
    let words = vec![("<iterator of s>".to_owned(), server.iterator_of_stream("s").await)];
    server.fake.fail_puts(2, Error::Throttled("busy".into()));
    server.fake.fail_puts(1, Error::NotEligible(1.into()));
    server.fake.fail_reads(Error::Throttled("busy".into()));
    let figures = "calls_per_second = { ListStreams = 1, DescribeStream = 1, ListShards = 1, \
                   GetShardIterator = 1, SubscribeToShard = 1 }";
    let figures: Figures = toml::from_str(figures).unwrap();
    let calls = Arc::new(Calls::new(Some(&figures)));
    server.api.send_replace(Some(Arc::new(Api { calls, ..Api::clone(&server.fake.api()) })));
    World { server, words }
}

fn long_words() -> Words {
    let record = r#"{"PartitionKey": "", "Data": ""}"#;
    let shown = "PutRecordsRequestEntry(data=java.nio.HeapByteBuffer[pos=0 lim=0 cap=0], \
                 explicitHashKey=null, partitionKey=)";
    let large =
        json!({"PartitionKey": "a", "Data": STANDARD.encode(vec![7; 1_000_000])}).to_string();
    let words = [
        ("<129 a>", "a".repeat(129)),
        ("<257 b>", "b".repeat(257)),
        ("<10 MiB and 1>", STANDARD.encode(vec![7; (10 << 20) + 1])),
        ("<1 MiB and 1>", STANDARD.encode(vec![7; (1 << 20) + 1])),
        ("<11 records of 1 MB>", vec![large; 11].join(", ")),
        ("<501 records without a key>", vec![record; 501].join(", ")),
        ("<501 records as shown>", vec![shown; 501].join(", ")),
    ];
    words.map(|(word, meaning)| (word.to_owned(), meaning)).into()
}

impl TestServer {
    /// An iterator of the second shard.
    async fn iterator_of_stream(&self, name: &str) -> String {
        let input = json!({"StreamName": name, "ShardId": "1", "ShardIteratorType": "LATEST"});
        let got = self.call("GetShardIterator", input).await.ok();
        got["ShardIterator"].as_str().unwrap().to_owned()
    }
}

impl World {
    /// Checks a table on a secured cluster, with the root key, and on an open one.
    async fn answers(&self, table: &str) {
        let secrets = Secret::new([1; 32]).into();
        let held = Some(Arc::new(Held { tls: NodeTls::new(&secrets, "az-a").unwrap(), secrets }));
        for posture in
            [Posture { stage: Stage::Enforced, held, is_provisional: false }, Posture::default()]
        {
            self.server.trust.set(posture);
            self.compare(table).await;
        }
    }

    /// Asks for all that a table has, and compares the answers.
    async fn compare(&self, table: &str) {
        let before = self.server.fake.view();
        let mut wrong = vec![];
        for (asked, answer) in rows(table) {
            let (operation, input) = asked.split_once(' ').expect(asked);
            let input = self.filled(input);
            let answer = Expected::read(&self.filled(&answer));
            let in_cbor = cbor::written(&serde_json::from_str(&input).expect(asked));
            let answer_in_cbor = match operation {
                // Its clients speak JSON, and AWS fails otherwise.
                "SubscribeToShard" => Expected::error(500, "InternalFailure", ""),
                _ => answer.clone(),
            };
            for (content_type, body, expected) in
                [(JSON, input.into_bytes(), answer), (cbor::TYPE, in_cbor, answer_in_cbor)]
            {
                let got = self.ask(operation, content_type, body, &expected).await;
                let difference = expected.difference(&got, content_type);
                wrong.extend(difference.map(|difference| format!("{asked}\n{difference}")));
            }
        }
        let stage = self.server.trust.stage();
        assert!(wrong.is_empty(), "{stage:?}: {} answers:\n{}", wrong.len(), wrong.join("\n\n"));
        assert_eq!((self.server.fake.view(), self.server.fake.stored()), (before, 0));
    }

    /// Asks until it is refused, if it shall be: of calls that are counted the first ones pass.
    async fn ask(
        &self,
        operation: &str,
        content_type: &str,
        body: Vec<u8>,
        expected: &Expected,
    ) -> Got {
        let is_rate = |body: &[u8]| String::from_utf8_lossy(body).contains("Rate exceeded");
        for _ in 0..1_000 {
            let mut request = post(operation, body.clone());
            request.headers_mut().insert("content-type", content_type.parse().unwrap());
            let (mut head, sent) = request.into_parts();
            if let Some(secrets) = self.server.trust.now().secrets() {
                let payload = sigv4::payload_hash(&body);
                let key = secrets.newest().root_key();
                sigv4::sign(&mut head, &payload, &key, ("us-east-1", "kinesis"), SystemClock.now())
                    .unwrap();
            }
            let got = self.server.send(Request::from_parts(head, sent)).await;
            if is_rate(&got.body) || !is_rate(expected.in_json.as_ref()) {
                return got;
            }
        }
        panic!("{operation} is never refused");
    }

    fn filled(&self, text: &str) -> String {
        let fill = |text: String, (word, meaning): &(String, String)| text.replace(word, meaning);
        self.words.iter().fold(text.to_owned(), fill)
    }
}

/// What is asked, and the answer in one line.
fn rows(table: &str) -> impl Iterator<Item = (&str, String)> {
    table.split("\n\n").flat_map(|paragraph| {
        let lines = paragraph.lines().filter(|line| !line.starts_with('#'));
        let (answer, asked): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with(' '));
        let answer = answer.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
        asked.into_iter().map(move |asked| (asked, answer.clone()))
    })
}

impl Expected {
    /// `STATUS NAME TEXT`, or `200 BODY` with the body in JSON.
    fn read(answer: &str) -> Expected {
        let (status, rest) = answer.split_once(' ').expect(answer);
        let status = status.parse().expect(answer);
        if status == 200 {
            let in_cbor = cbor::written(&serde_json::from_str(rest).expect(answer));
            return Expected { status, in_json: rest.into(), in_cbor };
        }
        let (name, text) = rest.split_once(' ').unwrap_or((rest, ""));
        Expected::error(status, name, text)
    }
}
