//! Every operation of every service, every gRPC method and every route refuses every kind of
//! stranger, and audits it.
//!
//! The operations and methods come from the sources, so a new one is tested as soon as it exists.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use futures::{StreamExt, stream};
use prost::Message;
use tristream_api::services::{Handler, SERVICES};
use tristream_cluster_tests::clusters::binary;
use tristream_proto::wire;
use tristream_security::Secrets;
use tristream_security::session::Session;

use super::requests::{Grpc, Http, Signer, kinesis, once};
use super::*;

/// What any valid key may call.
const FOR_ANY_KEY: [&str; 3] = ["GetCallerIdentity", "Probe", "IssueToken"];
/// The operations of Kinesis that do not act on a stream.
const OF_THE_ACCOUNT: [&str; 5] =
    ["AccountSettings", "DescribeLimits", "ListStreams", "Queue", "Channel"];

pub(super) struct EntryPoint {
    /// Its `eventName`.
    pub(super) name: String,
    pub(super) request: Request,
    /// Whether a key that is limited to the stream or table in the request may use it.
    pub(super) is_of_stream: bool,
}

pub(super) enum Request {
    Http(Http),
    Grpc(String, Vec<u8>),
}

/// A stream, and what requests need to name it.
struct Named {
    stream: &'static str,
    iterator: Value,
    incarnation: u64,
}

pub(super) fn source(path: &str) -> String {
    std::fs::read_to_string(binary::workspace_root().join(path)).unwrap()
}

/// The texts between `start` and `end` at the beginning of lines.
fn declared(text: &str, start: &str, end: &str) -> Vec<String> {
    let found = text.lines().filter_map(|line| line.trim().strip_prefix(start)?.split_once(end));
    found.map(|(name, _)| name.to_owned()).collect()
}

fn aws_entry_points(named: &Named) -> Vec<EntryPoint> {
    let stream = named.stream;
    let stream_arn = arn(HOME, named.stream);
    let entry_point = |name: &str, request, is_of_stream| EntryPoint {
        name: name.to_owned(),
        request: Request::Http(request),
        is_of_stream,
    };

    let mut entry_points = Vec::new();
    for service in SERVICES {
        match (service.model.signing_name, &service.handler) {
            ("kinesis", _) => {
                let body = json!({
                    "StreamName": stream, "StreamARN": stream_arn, "ResourceARN": stream_arn, "ShardIterator": named.iterator,
                    "ConsumerARN": format!("{stream_arn}/consumer/c:1"),
                });
                for name in
                    declared(&source("node/api/src/services/kinesis/mod.rs"), "(\"", "\", Target::")
                {
                    let is_of_stream = !OF_THE_ACCOUNT.iter().any(|word| name.contains(word));
                    entry_points.push(entry_point(
                        &name,
                        Http::kinesis(&name, &body),
                        is_of_stream,
                    ));
                }
                // Valid puts take a shorter path.
                let record = json!({"PartitionKey": "secret-key", "Data": "c2VjcmV0LWRhdGE="});
                let many = json!({"StreamName": stream, "Records": [record]});
                let mut one = record;
                one["StreamARN"] = json!(stream_arn);
                entry_points.push(entry_point("PutRecord", Http::kinesis("PutRecord", &one), true));
                entry_points.push(entry_point(
                    "PutRecords",
                    Http::kinesis("PutRecords", &many),
                    true,
                ));
            }
            ("dynamodb", _) => {
                let table = json!({"TableName": stream});
                let body = json!({
                    "TableName": stream, "ResourceArn": format!("arn:aws:dynamodb:us-east-1:{HOME}:table/{stream}"),
                    "RequestItems": {stream: []}, "TransactItems": [{"Put": table}, {"Get": table}],
                });
                let operations = source("node/tables/src/request.rs");
                for name in tristream_tables::OPERATIONS {
                    let target = Some(format!("DynamoDB_20120810.{name}"));
                    let request = Http::aws(
                        "dynamodb",
                        "application/x-amz-json-1.0",
                        target,
                        body.to_string(),
                    );
                    let is_served = operations.contains(&format!(" {name} => "));
                    entry_points.push(entry_point(
                        name,
                        request,
                        is_served && !["ListTables", "DescribeLimits"].contains(name),
                    ));
                }
            }
            (signing_name, Handler::Table(operations)) if service.model.version.is_some() => {
                for operation in *operations {
                    let form = format!(
                        "Action={}&Version={}",
                        operation.name,
                        service.model.version.unwrap()
                    );
                    let request =
                        Http::aws(signing_name, "application/x-www-form-urlencoded", None, form);
                    entry_points.push(entry_point(operation.name, request, false));
                }
            }
            ("firehose" | "lambda", _) => {}
            (name, _) => panic!("this test does not know how to call the service {name}"),
        }
    }

    let operations = |service: &str| source(&format!("node/api/src/services/{service}/mod.rs"));
    for name in declared(&operations("firehose"), "Operation::new(\"", "\"") {
        let target = format!("Firehose_20150804.{name}");
        let body = json!({"DeliveryStreamName": stream});
        let request =
            Http::aws("firehose", "application/x-amz-json-1.1", Some(target), body.to_string());
        entry_points.push(entry_point(&name, request, false));
    }

    let lambda = operations("lambda");
    for (name, line) in declared(&lambda, "Operation::new(\"", "\"")
        .iter()
        .zip(lambda.split("Route::new(\"").skip(1))
    {
        let (method, place) = line.split_once("\", ").unwrap();
        let method = ["GET", "POST", "PUT", "DELETE"].into_iter().find(|it| *it == method).unwrap();
        let path = declared(
            &lambda,
            &format!("const {}: &str = \"", place.split(',').next().unwrap()),
            "\"",
        );
        let path = path[0].replace(['{', '}'], "");
        entry_points.push(entry_point(name, Http::rest("lambda", method, &path), false));
    }

    entry_points
}

fn grpc_entry_points(named: &Named) -> Vec<EntryPoint> {
    let stream = named.stream.to_owned();
    let incarnation = named.incarnation;
    let group = "g".to_owned();
    let mut entry_points = Vec::new();

    for file in std::fs::read_dir(binary::workspace_root().join("proto/v1")).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        for service in text.split("\nservice ").skip(1) {
            let methods = declared(service, "rpc ", "(");
            let service = service.split(' ').next().unwrap();
            for method in methods {
                let stream = stream.clone();
                let group = group.clone();
                let message = match (service, method.as_str()) {
                    ("ConsumerGroups", "Join") => {
                        let join =
                            wire::GroupJoin { stream, incarnation, group, ..Default::default() };
                        wire::MemberPing { join: Some(join) }.encode_to_vec()
                    }
                    ("Cursors", method) => {
                        let join =
                            wire::GroupJoin { stream, incarnation, group, ..Default::default() };
                        match method {
                            "ClaimCursor" => join.encode_to_vec(),
                            _ => {
                                wire::StoreCursorRequest { group: Some(join), ..Default::default() }
                                    .encode_to_vec()
                            }
                        }
                    }
                    ("ConsumerGroups", _) => {
                        wire::StepRequest { stream, incarnation, group, ..Default::default() }
                            .encode_to_vec()
                    }
                    ("Tristream", "UpdateShardCount") => {
                        wire::UpdateShardCountRequest { stream, target: 1 }.encode_to_vec()
                    }
                    ("Tristream", "GetReceipt") => {
                        let sequence_number =
                            "49681522575974109793815451343644029618751467316905508882".to_owned();
                        wire::GetReceiptRequest { stream, sequence_number }.encode_to_vec()
                    }
                    ("Tristream", "ListStreams" | "ClusterStatus") => Vec::new(),
                    // All other requests that name a stream have it as their first field.
                    ("Tristream", _) => wire::DeleteStreamRequest { name: stream }.encode_to_vec(),
                    _ => Vec::new(),
                };

                let is_for_nodes = ["Raft", "Relay", "Peer", "Survivor", "Archiver"]
                    .contains(&service)
                    && method != "Probe";
                entry_points.push(EntryPoint {
                    name: if is_for_nodes { "NodeCall".to_owned() } else { method.clone() },
                    is_of_stream: ["Tristream", "ConsumerGroups", "Cursors"].contains(&service)
                        && !["ListStreams", "ClusterStatus"].contains(&method.as_str()),
                    request: Request::Grpc(format!("{service}/{method}"), message),
                });
            }
        }
    }
    entry_points
}

fn page_entry_points(named: &Named) -> Vec<EntryPoint> {
    let put =
        json!({"stream": named.stream, "do": "put", "key": "secret-key", "data": "secret-data"})
            .to_string();
    let mut pages = vec![
        ("GetMetrics", Http::page("GET", "/metrics", "")),
        ("GetQueues", Http::page("GET", "/admin/v1/queues", "")),
        ("GetCluster", Http::page("GET", "/admin/v1/cluster", "")),
        ("ListFaults", Http::page("GET", "/admin/v1/faults", "")),
        ("InjectFault", Http::page("POST", "/admin/v1/faults", "{}")),
        ("HealFaults", Http::page("DELETE", "/admin/v1/faults", "")),
        ("HealFaults", Http::page("DELETE", "/admin/v1/faults/1", "")),
        ("ConsoleLogin", Http::page("GET", "/console/api/session", "")),
        ("ConsoleChange", Http::page("POST", "/console/api/change", &put)),
        ("ConsoleProbe", Http::page("POST", "/console/api/probe", "{}")),
        ("ConsoleFault", Http::page("POST", "/console/api/fault", r#"{"do":"heal"}"#)),
    ];
    let questions = declared(&source("node/api/src/http/console/questions.rs"), "\"", "\" =>");
    assert!(questions.len() >= 8, "{questions:?}");
    for question in questions.iter().map(String::as_str).chain(["token"]) {
        let path = format!("/console/api/{question}?stream={}", named.stream);
        pages.push(("GetConsole", Http::page("GET", &path, "")));
    }
    let entry_point = |(name, page): (&str, _)| EntryPoint {
        name: name.to_owned(),
        request: Request::Http(page),
        is_of_stream: false,
    };
    pages.into_iter().map(entry_point).collect()
}

pub(super) async fn entry_points(
    cluster: &Cluster,
    stream: &'static str,
) -> Result<Vec<EntryPoint>> {
    run(cluster, &format!("stream create {stream} --shards 1 --wait")).await?;
    let key = root(cluster);
    let start = json!({"StreamName": stream, "ShardId": "shardId-000000000000", "ShardIteratorType": "LATEST"});
    let iterator = kinesis(cluster, Signer::Key(&key), "GetShardIterator", start).await.unwrap()["ShardIterator"].take();
    let incarnation = native(cluster, &key)?.describe_stream(&stream.parse()?).await?.incarnation.0;
    let named = Named { stream, iterator, incarnation };
    let mut entry_points: Vec<EntryPoint> =
        [aws_entry_points, grpc_entry_points, page_entry_points]
            .iter()
            .flat_map(|entry_points| entry_points(&named))
            .collect();
    entry_points.sort_by_key(|entry_point| entry_point.name == "DeleteStream");
    Ok(entry_points)
}

/// Creates a role with a policy, and returns the key and the token of a session.
async fn session(cluster: &Cluster, name: &str, policy: &str) -> Result<(Credentials, String)> {
    run(cluster, &format!("user create role/{name}")).await?;
    run(cluster, &format!("policy attach role/{name} {policy}")).await?;
    let form =
        format!("Action=AssumeRole&RoleSessionName=test&RoleArn=arn:aws:iam::{HOME}:role/{name}");
    let request = Http::aws("sts", "application/x-www-form-urlencoded", None, form);
    let response = request.send(&cluster.addresses()[0], Signer::Key(&root(cluster))).await?;
    let xml = String::from_utf8_lossy(&response.body);
    let text =
        |name| xml.split(['<', '>']).skip_while(|it| *it != name).nth(1).expect(&xml).to_owned();
    Ok((
        Credentials {
            access_key_id: text("AccessKeyId"),
            secret_access_key: text("SecretAccessKey"),
        },
        text("SessionToken"),
    ))
}

/// The same session, as if it had been issued two hours earlier.
fn expired(cluster: &Cluster, token: &str) -> (Credentials, String) {
    let file = std::fs::read_to_string(cluster.data_dir().join("secrets/secret")).unwrap();
    let secrets = Secrets::parse(&file).unwrap();
    let (mut session, _) = Session::open(token, &secrets).unwrap();
    session.expires.0 -= 7_200_000;
    let (token, secret_access_key) = session.seal(secrets.newest());
    (Credentials { access_key_id: session.id, secret_access_key }, token)
}

/// What the node says, and whether it refuses.
pub(super) async fn knock(
    cluster: &Cluster,
    grpc: &Grpc,
    entry_point: &EntryPoint,
    signer: Signer<'_>,
) -> Result<(String, bool)> {
    Ok(match &entry_point.request {
        Request::Http(request) => {
            let response = request.send(&cluster.addresses()[0], signer).await?;
            let text = String::from_utf8_lossy(&response.body).into_owned();
            (format!("{} {text}", response.status), (400..=403).contains(&response.status))
        }
        Request::Grpc(method, message) => {
            let rest = stream::pending().take(usize::from(method == "ConsumerGroups/Join"));
            let said = grpc.call(method, signer, once(message.clone()).chain(rest).boxed()).await?;
            (said, true)
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_door_refuses_and_audits_every_kind_of_stranger() -> Result<()> {
    let mut options = secured::options(true);
    options.up_arguments.push("--enable-faults".to_owned());
    let mut cluster = Cluster::start(options).await?;
    let of_target = entry_points(&cluster, "target").await?;
    let of_other = entry_points(&cluster, "other").await?;
    let valid = user(&cluster, "admin", allow("*", "*")).await?;
    let revoked = another_key(&cluster, "admin").await?;
    let listed = kinesis(&cluster, Signer::Key(&revoked), "ListStreams", json!({})).await.unwrap();
    assert_eq!(listed["StreamNames"], json!(["other", "target"]));
    run(&cluster, &format!("key revoke {}", revoked.access_key_id)).await?;
    let wrong = Credentials { secret_access_key: "a guess".to_owned(), ..valid.clone() };
    let own = [arn(HOME, "other*"), format!("arn:aws:dynamodb:us-east-1:{HOME}:table/other")];
    let other = user(&cluster, "other", allow("*", json!(own))).await?;

    let full = session(&cluster, "full", "admin").await?;
    let limited = session(&cluster, "limited", "other").await?;
    let deleted = session(&cluster, "deleted", "admin").await?;
    let old = expired(&cluster, &full.1);
    run(&cluster, "user delete role/deleted").await?;
    // The claims of one session with the code of another.
    let changed =
        [full.1.split_once('.').unwrap().0, limited.1.split_once('.').unwrap().1].join(".");
    let guessed = Credentials { secret_access_key: "a guess".to_owned(), ..full.0.clone() };

    let grpc = Grpc::over_tls(&cluster).await?;
    let mut expected = BTreeMap::new();
    assert!(of_target.len() > 200, "only {} entry points", of_target.len());
    // Valid keys come last, because the audit log keeps half of its room in each minute for them.
    for (has_key, entry_point) in
        [false, true].iter().flat_map(|it| std::iter::repeat(*it).zip(&of_target))
    {
        let denial = if entry_point.name == "NodeCall" {
            "Only nodes"
        } else {
            "is not authorized to perform"
        };
        let expiry = match entry_point.request {
            Request::Http(_) => "Signature expired",
            Request::Grpc(..) => "- 5 min.): the clocks of this client and az-a differ",
        };
        let mut strangers = vec![
            (Signer::Nobody, "Missing Authentication Token"),
            (Signer::Key(&wrong), "signature we calculated does not match"),
            (Signer::Key(&revoked), "security token included in the request is invalid"),
            (Signer::Old(&valid), expiry),
            (Signer::Changed(&valid), "signature we calculated does not match"),
            (Signer::Session(&old.0, &old.1), "token included in the request is expired"),
            (Signer::Session(&full.0, &changed), "token included in the request is invalid"),
            (Signer::Session(&full.0, &limited.1), "token included in the request is invalid"),
            (Signer::Session(&deleted.0, &deleted.1), "token included in the request is invalid"),
            (Signer::Session(&guessed, &full.1), "signature we calculated does not match"),
        ];
        if has_key {
            strangers = vec![
                (Signer::Key(&other), denial),
                (Signer::Session(&limited.0, &limited.1), denial),
            ];
            strangers.retain(|_| !FOR_ANY_KEY.contains(&entry_point.name.as_str()));
        }
        let knocks =
            strangers.iter().map(|(signer, _)| knock(&cluster, &grpc, entry_point, *signer));
        for ((said, is_refusal), (signer, reason)) in
            try_join_all(knocks).await?.into_iter().zip(&strangers)
        {
            assert!(is_refusal, "{} with {signer:?}: {said}", entry_point.name);
            assert!(said.contains(reason), "{} with {signer:?}: {said}", entry_point.name);
            *expected.entry(entry_point.name.clone()).or_insert(0) += 1;
        }
    }
    // The last key was refused for its stream, and not for everything.
    for entry_point in of_other.iter().filter(|entry_point| entry_point.is_of_stream) {
        for signer in [Signer::Key(&other), Signer::Session(&limited.0, &limited.1)] {
            let (said, _) = knock(&cluster, &grpc, entry_point, signer).await?;
            assert!(
                !said.contains("not authorized"),
                "{} on its own stream: {said}",
                entry_point.name
            );
        }
    }
    let lasting = wire::IssueTokenRequest { seconds: 86_400, ..Default::default() }.encode_to_vec();
    let said =
        grpc.call("Security/IssueToken", Signer::Session(&full.0, &full.1), once(lasting)).await?;
    assert!(said.contains("needs a permanent key"), "{said}");
    for path in ["/healthz", "/readyz", "/console/", "/console/main.js"] {
        assert_eq!(
            Http::page("GET", path, "").send(&cluster.addresses()[0], Signer::Nobody).await?.status,
            200
        );
    }

    // The node writes its sums when it stops.
    drop(grpc);
    cluster.stop().await?;
    let read =
        |name: &str| std::fs::read_to_string(cluster.data_dir().join("az-a/audit").join(name));
    let log = read("audit.jsonl")? + &read("unauthenticated.jsonl")?;
    let mut audited = BTreeMap::new();
    for line in log.lines().filter(|line| line.contains("errorMessage")) {
        let event: Value = serde_json::from_str(line)?;
        assert_eq!(event["sourceIPAddress"], "127.0.0.1");
        let count = event["additionalEventData"]["count"].as_u64().unwrap();
        *audited.entry(event["eventName"].as_str().unwrap().to_owned()).or_insert(0) += count;
    }
    assert_eq!(audited, expected);
    println!("{} entry points, {} refusals", of_target.len(), expected.values().sum::<u64>());
    let secrets =
        [&valid, &revoked, &other, &root(&cluster)].map(|key| key.secret_access_key.clone());
    for secret in secrets.iter().map(String::as_str).chain([
        "secret-key",
        "secret-data",
        "c2VjcmV0",
        &full.1,
        &full.0.secret_access_key,
        "AAAAAAAAAA",
        "Signature=",
    ]) {
        assert!(!log.contains(secret), "the audit log has {secret}");
    }
    Ok(())
}
