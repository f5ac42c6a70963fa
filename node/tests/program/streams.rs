//! The `stream` commands that use the Kinesis API, and streams that are created at the start.

use serde_json::{Value, json};

use super::*;

const OTHER: &str = "123456789012/eu-west-1";

#[track_caller]
fn shown(cluster: &Cluster, arguments: &str) -> Value {
    let output = cluster.succeed(&format!("stream {arguments} --json"), b"");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[track_caller]
fn refused(cluster: &Cluster, arguments: &str, why: &str) {
    let output = cluster.run(&format!("stream {arguments}"), b"");
    assert!(!output.status.success(), "{output:?}");
    assert!(stderr(&output).contains(why), "{output:?}");
}

#[track_caller]
fn assert_has(settings: &Value, expected: &Value) {
    for (key, value) in expected.as_object().expect("an object") {
        assert_eq!(&settings[key], value, "{key} in {settings}");
    }
}

/// The name, status and number of shards of every stream.
fn listed(cluster: &Cluster) -> Vec<String> {
    let line =
        |it: &Value| format!("{} {} {}", it["name"], it["status"], it["shards"]).replace('"', "");
    shown(cluster, "list")["streams"].as_array().expect("a list").iter().map(line).collect()
}

fn folder() -> Arc<tempfile::TempDir> {
    Arc::new(tempfile::tempdir().expect("a directory"))
}

#[test]
fn missing_streams_are_active_when_up_is_ready_and_existing_ones_are_unchanged() {
    // The other account's stream comes first, and must not be mistaken for the cluster's own.
    let list = format!("{OTHER}/orders:1,orders:2");
    let first = Cluster::start_in(folder(), 6, &["--stream", &list, "--stream", "web:on-demand"]);
    let other = format!("{OTHER}/orders ACTIVE 1");
    assert_eq!(listed(&first), [&other, "orders ACTIVE 2", "web ACTIVE 4"]);
    assert_eq!(shown(&first, "settings web")["mode"], "ON_DEMAND");
    first.succeed("put orders kept", b"");
    let directory = first.directory.clone();
    drop(first);

    let second = Cluster::start_in(directory.clone(), 7, &["--stream", "orders:3,logs:1"]);
    assert_eq!(listed(&second), [&other, "logs ACTIVE 1", "orders ACTIVE 2", "web ACTIVE 4"]);
    let read = second.succeed("tail orders --from trim-horizon --no-follow --raw", b"");
    assert_eq!(stdout(&read), "kept\n");
    drop(second);

    let mut up = program();
    up.args(["up", "--data-dir"]).arg(directory.path()).env("TRISTREAM_STREAMS", "huge:10000");
    let mut up = up.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    if BufReader::new(up.stdout.take().expect("piped")).lines().next().is_some() {
        kill_process(Pid::from_child(&up), Signal::TERM).expect("signaled");
    }
    let output = up.wait_with_output().expect("it ends");
    assert!(!output.status.success(), "{output:?}");
    assert!(stderr(&output).contains("cannot create stream huge"), "{output:?}");
}

#[test]
fn the_stream_commands_show_and_change_what_the_api_can() {
    let cluster = Cluster::start_in(folder(), 8, &["--quotas", "off"]);
    creating_is_repeatable(&cluster);
    settings_change_and_change_back(&cluster);
    consumers_tags_and_policies(&cluster);
    another_account_is_separate(&cluster);

    let node = cluster.node("az-b").expect("it runs").parse().expect("a number");
    kill_process(Pid::from_raw(node).expect("a process"), Signal::TERM).expect("signaled");
    until(|| cluster.node("az-b").is_none().then_some(()));
    assert_eq!(shown(&cluster, "tags orders b=2")["tags"]["b"], "2", "two nodes suffice");
}

fn creating_is_repeatable(cluster: &Cluster) {
    cluster.succeed("stream create orders --shards 2 --if-missing --retention 2d --tag a=1", b"");
    cluster.succeed("stream create orders --shards 3 --if-missing --retention 3d --wait", b"");
    let expected = json!({"status": "ACTIVE", "open_shards": 2, "retention_hours": 48});
    assert_has(&shown(cluster, "settings orders"), &expected);
    refused(cluster, "create orders", "exists");
    refused(cluster, "create orders --tag a=2", "--if-missing");
    refused(cluster, "create web --mode on-demand --shards 2", "omit --shards");
    refused(cluster, "settings web", "tristream stream list");

    cluster.succeed("stream create again --shards 1 --wait", b"");
    cluster.succeed("stream delete again", b"");
    cluster.succeed("stream create again --shards 2 --if-missing --wait", b"");
    assert!(listed(cluster).contains(&"again ACTIVE 2".to_owned()));
}

fn settings_change_and_change_back(cluster: &Cluster) {
    cluster.succeed("stream create web --shards 4 --wait", b"");
    let before = shown(cluster, "settings web");
    refused(cluster, "settings web --distribution auto", "--mode on-demand");
    refused(cluster, "settings web --mode on-demand --warm-throughput 2", "--commitment on");
    assert_eq!(shown(cluster, "account --commitment on")["commitment"], "ENABLED");
    let changed = shown(
        cluster,
        "settings web --retention 7d --max-record-size 2048 --encryption alias/k \
         --metrics IncomingBytes,OutgoingRecords --distribution auto --warm-throughput 2",
    );
    let expected = json!({
        "mode": "ON_DEMAND", "retention_hours": 168, "max_record_size_kib": 2048,
        "encryption_key": "alias/k", "metrics": ["IncomingBytes", "OutgoingRecords"],
        "distribution": "AUTO", "warm_throughput_mib": 2,
    });
    assert_has(&changed, &expected);
    let text = stdout(&cluster.succeed("stream settings web --metrics all", b""));
    assert!(text.contains("retention_hours      168\n"), "{text}");
    assert!(text.contains("IteratorAge"), "{text}");
    let restored = shown(
        cluster,
        "settings web --mode provisioned --retention 24h --max-record-size 1024 --encryption off \
         --metrics none --distribution partition-key --warm-throughput 0",
    );
    assert_eq!(restored, before);
}

fn consumers_tags_and_policies(cluster: &Cluster) {
    let consumers = shown(cluster, "consumers orders --register billing --register audit");
    assert_has(&consumers["consumers"][1], &json!({"name": "billing", "status": "ACTIVE"}));
    let table = stdout(&cluster.succeed("stream consumers orders --deregister audit", b""));
    assert!(table.contains("billing"), "{table}");
    assert!(!table.contains("audit"), "{table}");
    refused(cluster, "tags orders --consumer audit", "tristream stream consumers");

    assert_eq!(shown(cluster, "tags orders --consumer billing c=3")["tags"], json!({"c": "3"}));
    assert_eq!(shown(cluster, "tags orders")["tags"], json!({"a": "1"}));
    let tags = cluster.succeed("stream tags orders b=x=y empty= --remove a", b"");
    assert_eq!(stdout(&tags), "b=x=y\nempty=\n");

    let policy = r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"kinesis:*"}}"#;
    let run = |flags: &str| {
        stdout(&cluster.succeed(&format!("stream policy orders{flags}"), policy.as_bytes()))
    };
    assert_eq!(run(" --consumer billing --set -").trim(), policy);
    assert_eq!(run(""), "{}\n");
    assert_eq!(run(" --set -").trim(), policy);
    assert_eq!(run(" --delete"), "{}\n");
    refused(cluster, "policy orders --set -", "not a resource policy");
}

fn another_account_is_separate(cluster: &Cluster) {
    for name in ["orders", "unique"] {
        cluster
            .succeed(&format!("stream create {OTHER}/{name} --shards 1 --if-missing --wait"), b"");
    }
    let other = shown(cluster, &format!("settings {OTHER}/orders --retention 5d"));
    let arn = "arn:aws:kinesis:eu-west-1:123456789012:stream/orders";
    assert_has(&other, &json!({"arn": arn, "retention_hours": 120, "consumers": 0}));
    assert_eq!(shown(cluster, "settings orders")["retention_hours"], 48);
    assert_eq!(shown(cluster, "settings unique")["name"], format!("{OTHER}/unique"));
    let account = shown(cluster, &format!("account {OTHER}"));
    assert_has(&account, &json!({"commitment": "DISABLED", "provisioned_shards": 2}));
}
