//! What `tristream chaos` says about the clients of an application, the expectations of a scenario
//! and a watched stream.

use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::ports;
use tristream_blackbox::clusters::processes::Cluster;

use super::command::{Running, has_only_the_users_stream, run, start, tristream};

pub(super) async fn start_with_endpoint(flags: &str, script: Value) -> anyhow::Result<Cluster> {
    let port = ports::free(1, None)?;
    let cluster =
        start(&format!("--enable-faults --no-worker --endpoint-port {port} {flags}")).await?;
    std::fs::write(cluster.data_dir().join("script.json"), script.to_string())?;
    Ok(cluster)
}

/// A script whose only fault does no harm.
pub(super) fn mild(lasts: u64) -> Value {
    json!([{"at_ms": 0, "fault": "delay", "node": 0, "delay_ms": 1, "for_ms": lasts}])
}

pub(super) fn has_all(text: &str, parts: &[&str]) -> anyhow::Result<()> {
    let missing = parts.iter().find(|part| !text.contains(**part));
    missing.map_or(Ok(()), |part| Err(anyhow::anyhow!("{part:?} is not in:\n{text}")))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_lasting_cut_tests_all_promises_but_two_and_leaves_nothing_behind() -> anyhow::Result<()>
{
    let cluster = start_with_endpoint("", mild(0)).await?;
    let [out, err] = run(&cluster, "chaos --scenario one-link-cut --seed 1 --json", 0).await?;
    has_all(&err, &["some clients use the endpoint"])?;
    let result: Value = serde_json::from_str(&out)?;
    let untested = result["untested"].as_object().context("no list")?;
    ensure!(untested.keys().eq(["acks_are_durable", "told_never_falls"]), "{out}");
    let page =
        std::fs::read_to_string(cluster.data_dir().join("reports/chaos-1.html"))?.replace(',', "");
    for promise in result["promises"].as_array().context("no promises")? {
        ensure!(
            page.contains(&format!(r#""evidence":"{} "#, promise["checked"])),
            "the page differs in {promise}"
        );
    }
    let address = cluster.kinesis("az-a")?;
    let connection = tokio::net::TcpStream::connect(&address).await?;
    let tables = raw_http::dynamodb_over(connection, &address, "ListTables", &json!({}), "1")
        .await?
        .json()?;
    ensure!(tables["TableNames"].is_array() && !tables.to_string().contains("chaos-"), "{tables}");
    has_only_the_users_stream(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_false_expectation_fails_and_a_repeated_seed_keeps_its_report() -> anyhow::Result<()> {
    let cluster =
        start_with_endpoint("", json!({"expect": {"reshards": 1}, "events": mild(4_000)})).await?;
    for page in ["chaos-1.html", "chaos-1-2.html"] {
        let [out, _] = run(&cluster, "chaos --scenario script.json --seed 1", 1).await?;
        has_all(
            &out,
            &["1 or more reshards: NOT MET (0)", "FAILED: an expectation was not met", page],
        )?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn clients_that_get_no_response_fail_the_run_although_others_succeed() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", mild(8_000)).await?;
    let mut chaos =
        Running::start(tristream(&cluster, "chaos --scenario script.json --recover-within 8s"))?;
    let line = chaos.until("use the new stream").await?;
    let stream = line.rsplit(' ').next().context("no stream")?;
    run(&cluster, &format!("fault lost-response --stream {stream} --share 100% --for 5m"), 0)
        .await?;
    let out = chaos.finish(1).await?;
    has_all(
        &out,
        &["endpoint-0 was not served", "at-az-b was not served", "producers still fail", "FOREIGN"],
    )?;
    ensure!(!out.contains("native-0"), "{out}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn the_cluster_is_not_blamed_for_a_stall_of_the_command() -> anyhow::Result<()> {
    // Puts are under way when the command is stopped, because each one waits for a slow disk.
    let slow = |node| json!({"at_ms": 0, "fault": "slow-disk", "node": node, "delay_ms": 50, "for_ms": 14_000});
    let cluster = start_with_endpoint("", json!([slow(0), slow(1)])).await?;
    let mut chaos =
        Running::start(tristream(&cluster, "chaos --scenario script.json --recover-within 8s"))?;
    chaos.until("slowed").await?;
    for (seconds, signal) in [(1, Signal::STOP), (10, Signal::CONT)] {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        chaos.signal(signal)?;
    }
    chaos.until("was stalled").await?;
    chaos.finish(0).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_power_loss_takes_records_only_at_a_lower_durability() -> anyhow::Result<()> {
    for (level, code, verdict) in [("quorum-fsync", 0, "holds"), ("quorum-memory", 1, "BROKEN")] {
        let cluster = start_with_endpoint(&format!("--durability {level}"), mild(0)).await?;
        let [out, _] = run(&cluster, "chaos --scenario power-loss --history h.jsonl", code).await?;
        has_all(
            &out,
            &[&format!("acks_are_durable         {verdict}"), "heals_when_calm          holds"],
        )?;
        // The nodes were down for seconds, and refused the connections of their clients.
        let recording = std::fs::read_to_string(cluster.data_dir().join("h.jsonl"))?;
        let mut refused = recording.lines().filter(|it| it.contains(r#""event":"refused""#));
        ensure!(
            refused.any(|it| it.contains(r#""by":"at-"#) && it.contains("Connection refused")),
            "{out}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn what_the_key_may_not_do_is_skipped() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("--secure", mild(2_000)).await?;
    let statement =
        |effect, actions: &[&str]| json!({"Effect": effect, "Action": actions, "Resource": "*"});
    let denied = ["dynamodb:DeleteTable", "tristream:UseGroup", "kinesis:RegisterStreamConsumer"];
    let policy = json!({"Version": "2012-10-17", "Statement": [statement("Allow", &["*"]), statement("Deny", &denied)]});
    std::fs::write(cluster.data_dir().join("policy.json"), policy.to_string())?;
    run(&cluster, "user create tester", 0).await?;
    run(&cluster, "policy create testing policy.json --attach tester", 0).await?;
    std::fs::write(
        cluster.data_dir().join("key"),
        &run(&cluster, "key create tester", 0).await?[0],
    )?;
    let limited = || {
        let mut chaos = tristream(&cluster, "chaos --scenario script.json --ca secrets/ca.pem");
        chaos
            .envs([("AWS_SHARED_CREDENTIALS_FILE", "key"), ("AWS_PROFILE", "tester")])
            .env_remove("AWS_ACCESS_KEY_ID");
        Running::start(chaos)
    };
    let mut chaos = limited()?;
    chaos.until("the subscriber was skipped").await?;
    has_all(
        &chaos.finish(0).await?,
        &["the lease table was skipped", "the consumer group was skipped"],
    )?;

    let policy =
        json!({"Version": "2012-10-17", "Statement": [statement("Deny", &["kinesis:GetRecords"])]});
    std::fs::write(cluster.data_dir().join("policy.json"), policy.to_string())?;
    run(&cluster, "policy create blind policy.json --attach tester", 0).await?;
    let mut chaos = limited()?;
    chaos.until("no fault was injected").await?;
    chaos.finish(2).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_watch_reports_equal_records_and_lag_across_a_split() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", mild(300_000)).await?;
    has_all(
        &run(&cluster, "chaos --faults-only --watch orders", 2).await?[1],
        &["cannot watch orders"],
    )?;
    run(&cluster, "stream create orders --shards 1 --wait", 0).await?;
    let mut chaos = Running::start(tristream(
        &cluster,
        "chaos --scenario script.json --faults-only --watch orders",
    ))?;
    chaos.until("delayed").await?;
    for line in [
        "put orders one",
        "tail orders --group mail --from trim-horizon --no-follow",
        "stream scale orders --shards 2",
        "put orders two",
        "put orders one",
    ] {
        run(&cluster, line, 0).await?;
    }
    chaos.signal(Signal::INT)?;
    let parts = [
        "3 records of orders had one order, and 1 repeated",
        "lag of mail",
        "cannot know",
        "INTERRUPTED",
    ];
    has_all(&chaos.finish(130).await?, &parts)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_watch_fails_if_the_producer_is_gone() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", mild(500)).await?;
    let [out, _] =
        run(&cluster, "chaos --scenario script.json --faults-only --watch chaos", 1).await?;
    has_all(&out, &["no record arrived in chaos after the last fault"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_fault_that_is_healed_early_or_spares_a_node_proves_nothing() -> anyhow::Result<()> {
    let script = json!([
        {"at_ms": 0, "fault": "partition", "node": "leader", "for_ms": 60_000},
        {"at_ms": 1, "fault": "wait"},
        {"at_ms": 3_000, "fault": "power-loss", "node": [0, 1], "for_ms": 2_000},
    ]);
    let cluster = start_with_endpoint("", script).await?;
    let mut chaos =
        Running::start(tristream(&cluster, "chaos --scenario script.json --recover-within 40s"))?;
    chaos.until("had a new leader").await?;
    run(&cluster, "fault heal", 0).await?;
    chaos.until("a heal or a restart ended the fault").await?;
    has_all(
        &chaos.finish(0).await?,
        &["serves_during_faults     not tested", "acks_are_durable         not tested"],
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn the_native_reader_is_checked_and_served_while_a_leader_is_cut_off() -> anyhow::Result<()> {
    let script =
        json!([{"at_ms": 2_000, "fault": "partition", "node": "leader", "for_ms": 25_000}]);
    let cluster = start_with_endpoint("", script).await?;
    let [out, _] = run(&cluster, "chaos --scenario script.json --json", 0).await?;
    let result: Value = serde_json::from_str(&out)?;

    // Two native producers, three at the endpoint, two at healthy nodes, and three readers.
    let promises = result["promises"].as_array().context("no promises")?;
    let serves = promises.iter().find(|it| it["promise"] == "serves_during_faults");
    ensure!(serves.context("not tested")?["checked"] == 10, "{out}");
    Ok(())
}
