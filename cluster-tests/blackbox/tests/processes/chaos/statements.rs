//! `verify`, `report` and `chaos` say only what is true: of which stream, how many faults and
//! records, and whose result.

use anyhow::ensure;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket};
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, PROCESS_LIMIT};
use tristream_chaos::load::raw::Raw;
use tristream_chaos::load::{Put, PutClient};
use tristream_client::domain::{SequenceNumber, ShardId};

use super::command::{run, start};
use super::verdicts::has_all;

const READ: &str = "tail chaos --from trim-horizon --no-follow --history h.jsonl";

/// A recording of a stream with the shards 0 and 1, and their child 2. Its lines are 10 ms apart.
#[derive(Default)]
struct Lines(Vec<Value>);

/// A record at this place of a shard that was created in this second.
fn record(number: u64, shard: u32, second: u64) -> Value {
    let shard = ShardId::from(shard);
    let at = SequenceNumber { counter: number + 1, ..SequenceNumber::start_of(shard, second) };
    json!({"record": number, "key": "k", "data": number.to_string(),
        "shard": shard.to_string(), "sequence_number": at.to_string()})
}

impl Lines {
    fn add(&mut self, by: &str, event: &str, mut line: Value) -> &mut Lines {
        if !["begin", "start"].contains(&event) && self.0.iter().all(|it| it["by"] != by) {
            self.add(by, "begin", json!({"format": 1, "stream": "s"}));
        }
        line["at_ms"] = json!(10 * self.0.len());
        line["by"] = json!(by);
        line["event"] = json!(event);
        self.0.push(line);
        self
    }

    fn shards(&mut self) -> &mut Lines {
        let [a, b, child] = [0, 1, 2].map(|it| ShardId::from(it).to_string());
        let [low, high] = [u128::MAX - 1, u128::MAX].map(|it| it.to_string());
        let shards = json!([{"shard": a, "range": ["0", low], "open": false},
            {"shard": b, "range": [high, high], "open": false},
            {"shard": child, "range": ["0", high], "open": true, "parents": [a, b]}]);
        self.add("p", "shards", json!({"shards": shards}))
    }

    fn put(&mut self, record: &Value) -> &mut Lines {
        self.add("p", "invoke", record.clone()).add("p", "ok", record.clone())
    }

    fn read(&mut self, by: &str, records: &[Value]) -> &mut Lines {
        self.add(by, "reading", json!({"from_oldest": true}));
        for record in records {
            self.add(by, "observed", record.clone());
        }
        self.add(by, "observed_all", record(0, 0, 1))
    }

    fn fault(&mut self, by: &str, id: &str, zones: &[&str], what: &str) -> &mut Lines {
        let note =
            json!({"note": "fault_begins", "id": id, "kind": "slow", "zones": zones, "what": what});
        self.add(by, "note", note)
    }

    async fn judge(&self, cluster: &Cluster, command: &str, code: i32) -> anyhow::Result<String> {
        let text = Vec::from_iter(self.0.iter().map(Value::to_string)).join("\n");
        std::fs::write(cluster.data_dir().join("made.jsonl"), text)?;
        Ok(run(cluster, &format!("{command} made.jsonl"), code).await?.concat())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_that_only_share_a_name_are_refused() -> anyhow::Result<()> {
    let cluster = start("--no-worker").await?;
    run(&cluster, "put chaos old --history h.jsonl", 0).await?;
    // Streams are told apart by the second of their creation.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    run(&cluster, "stream delete chaos", 0).await?;
    let create = async || Ok(run(&cluster, "stream create chaos --shards 1 --wait", 0).await.ok());
    admin::wait("the new stream", PROCESS_LIMIT, create).await?;
    run(&cluster, READ, 0).await?;

    has_all(&run(&cluster, "verify h.jsonl", 2).await?[1], &["two different streams"])?;
    for line in ["put chaos new --history h.jsonl", READ] {
        run(&cluster, line, 0).await?;
    }
    for line in ["verify h.jsonl", "report h.jsonl"] {
        has_all(
            &run(&cluster, line, 2).await?[1],
            &["two different streams named chaos", "new files"],
        )?;
    }

    for case in 0..12 {
        let shard = case % 3;
        let second = 100 + u64::from(case % 2);
        let is_listed = case < 6;
        let mut lines = Lines::default();
        if is_listed {
            lines.shards();
        }
        lines.put(&record(0, 0, 100)).add("app", "start", json!({"stream": "s"}));
        lines.add("app", "checkpoint", record(1, shard, second));
        let is_other = second > 100 && (shard == 0 || shard == 1 && is_listed);
        let is_refused = lines.judge(&cluster, "verify", 2).await.is_ok();
        ensure!(is_refused == is_other, "case {case}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_that_could_affect_the_records_counts_once() -> anyhow::Result<()> {
    let cluster = start("--no-worker --enable-faults").await?;
    run(&cluster, "stream create other --shards 1 --wait", 0).await?;
    for (stream, says) in [("other", "acked, and"), ("chaos", "acked through 1 fault,")] {
        run(&cluster, &format!("fault lost-response --stream {stream} --for 10m"), 0).await?;
        // A short command may end before it has seen the fault.
        admin::wait("a recording of the fault", PROCESS_LIMIT, async || {
            for line in ["put chaos one --history h.jsonl", READ] {
                run(&cluster, line, 0).await?;
            }
            let recorded = std::fs::read_to_string(cluster.data_dir().join("h.jsonl"))?;
            Ok((recorded.matches(&format!("puts to {stream}")).count() >= 6).then_some(()))
        })
        .await?;
        has_all(&run(&cluster, "report h.jsonl", 0).await?[0], &[says])?;
    }

    for case in 0..18 {
        let nodes = &["a", "b", "c"][case % 3..];
        let recorders = case / 6;
        let is_injected = case % 2 == 0;
        let mut lines = Lines::default();
        lines.fault("early", "9", nodes, "before the first put").put(&record(0, 0, 1));
        for fault in ["1", "2"] {
            if is_injected {
                lines.fault("chaos", fault, nodes, "delayed");
            }
            for by in (0..=recorders).map(|it| format!("tail-{fault}-{it}")) {
                for node in nodes {
                    lines.fault(
                        &by,
                        &format!("{node}/{fault}"),
                        &[node],
                        &format!("{node}: {fault} ms"),
                    );
                }
            }
            lines.add("chaos", "note", json!({"note": "fault_ends", "id": fault}));
        }
        lines.read("r", &[record(0, 0, 1)]);
        has_all(&lines.judge(&cluster, "report", 0).await?, &["through 2 faults"])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_records_are_counted_first_and_shown_once() -> anyhow::Result<()> {
    let cluster = start("--no-worker").await?;
    let records = Vec::from_iter((0..20).map(|number| record(number, 0, 1)));
    for (lost, readers) in [1, 3, 12].into_iter().flat_map(|it| [(it, 7), (it, 2), (it, 1)]) {
        let mut lines = Lines::default();
        records.iter().fold(&mut lines, Lines::put);
        for reader in 0..readers {
            lines.read(&format!("r{reader}"), &records[lost..]);
        }
        let out = lines.judge(&cluster, "verify", 1).await?;
        ensure!(out.matches(" has no ").count() == lost.min(10), "{out}");
        has_all(&out, &[&format!("BROKEN          {lost} record")])?;
        let fields = [
            format!(r#"{{"acked_records_survive":{lost}}}"#),
            format!(r#""broken":{},"#, lost * readers),
        ];
        has_all(&lines.judge(&cluster, "verify --json", 1).await?, &[&fields[0], &fields[1]])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_promise_of_order_is_told_from_the_result_of_concurrent_puts() -> anyhow::Result<()> {
    let cluster = start("--no-worker").await?;
    let mut lines = Lines::default();
    let [mut fast, mut slow] = [1, 2].map(|number| record(number, 0, 1));
    slow["record"] = fast["record"].take();
    fast["record"] = json!(2);
    lines.add("p", "start", json!({"stream": "s"})).shards();
    lines.add("p", "invoke", slow.clone()).put(&fast).add("p", "ok", slow.clone());
    let out = lines.read("r", &[fast, slow]).judge(&cluster, "verify", 1).await?;
    has_all(&out, &["concurrent_puts", "order_per_key           held", "the cluster's promises:"])?;
    let page = std::fs::read_to_string(cluster.data_dir().join("made.html"))?;
    ensure!(page.contains("link late") && !page.contains("Each key keeps its order"));
    has_all(&page, &["The cluster stores a put after the acked puts of its key"])
}

/// Each of three attempts meets a closed port, a node that refuses the call, or one whose response
/// is lost.
#[tokio::test]
async fn a_call_is_unknown_only_if_its_last_sent_attempt_is() -> anyhow::Result<()> {
    let closed = TcpSocket::new_v4()?;
    closed.bind("127.0.0.1:0".parse()?)?;
    let refusing = TcpListener::bind("127.0.0.1:0").await?;
    let losing = TcpListener::bind("127.0.0.1:0").await?;
    let ports = [closed.local_addr()?, refusing.local_addr()?, losing.local_addr()?]
        .map(|it| it.to_string());
    let serve = async |listener: &TcpListener, response: &str| -> anyhow::Result<()> {
        loop {
            let mut connection = BufReader::new(listener.accept().await?.0);
            connection.read_until(b'}', &mut Vec::new()).await?;
            connection.write_all(response.as_bytes()).await?;
        }
    };
    let calls = async {
        for attempts in (0..27).map(|case| [case % 3, case / 3 % 3, case / 9]) {
            let mut client = Raw::new(attempts.map(|it| &ports[it]), 0, 3);
            let outcomes = client.put("s", &[Put { key: "k".into(), data: "a".into() }]).await?;
            let is_certain = attempts.iter().rfind(|it| **it > 0) != Some(&2);
            ensure!(
                outcomes[0].as_ref().is_err_and(|it| it.nothing_stored == is_certain),
                "{attempts:?}: {outcomes:?}"
            );
        }
        Ok(())
    };
    tokio::select! {
        ended = calls => ended,
        ended = serve(&refusing, "HTTP/1.1 503 X\r\n\r\nServiceUnavailableException") => ended,
        ended = serve(&losing, "") => ended,
    }
}
