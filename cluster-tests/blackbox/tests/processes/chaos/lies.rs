//! One node lies to `tristream chaos`, which must name the right promise, with the same exact count
//! in every output.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;
use tristream_blackbox::clusters::ports;
use tristream_blackbox::clusters::processes::{Cluster, Options};

use super::command::{Running, tristream};
use super::liar::{Liar, Lie};
use super::verdicts::{has_all, mild};

const SURVIVE: &str = "acked_records_survive";
const CLUSTER: &str = "--enable-faults --no-worker --endpoint-port 0";
/// A round ends after a quarter of the retention, which is 25 s.
const CLUSTER_WITH_ROUNDS: &str = "--retention-override 100s";

/// When the lie is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occasion {
    ShortRun,
    AtRate,
    EarlyRound,
    LateRound,
}

impl Occasion {
    fn has_rounds(self) -> bool {
        matches!(self, Occasion::EarlyRound | Occasion::LateRound)
    }
}

/// What a run must say of a lie.
struct Expected {
    promise: &'static str,
    lost: u64,
}

macro_rules! lies {
    ($($test:ident: $lie:ident breaks $promise:expr, loses $lost:literal;)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        #[ignore = "slow: .ci/run lies"]
        async fn $test() -> anyhow::Result<()> {
            is_always_found(Lie::$lie, Expected { promise: $promise, lost: $lost }).await
        }
    )*};
}

lies! {
    a_dropped_record: Drop breaks SURVIVE, loses 1;
    a_changed_record: Change breaks SURVIVE, loses 1;
    a_wrong_sequence_number: WrongNumber breaks SURVIVE, loses 1;
    a_wrong_later_shard: LaterShard breaks SURVIVE, loses 1;
    a_wrong_earlier_shard: EarlierShard breaks SURVIVE, loses 1;
    a_repeated_record: Repeat breaks "order_within_shard", loses 0;
    two_reordered_records: Reorder breaks "order_within_shard", loses 0;
    an_invented_record: Invent breaks "no_phantom_records", loses 0;
    a_swap_within_a_call: SwapInCall breaks "order_per_key", loses 0;
    a_false_lag: FalseLag breaks "tips_are_fresh", loses 0;
    a_hidden_child: HiddenChild breaks "ranges_tile", loses 0;
}

async fn is_always_found(lie: Lie, expected: Expected) -> anyhow::Result<()> {
    for (flags, occasions) in [
        ("", [Occasion::ShortRun, Occasion::AtRate]),
        (CLUSTER_WITH_ROUNDS, [Occasion::EarlyRound, Occasion::LateRound]),
    ] {
        let (cluster, liar) = Box::pin(start(flags)).await?;
        for occasion in occasions {
            let result = run_with_lie(&cluster, &liar, lie, occasion).await;
            let checked = result.and_then(|result| match (lie, occasion) {
                (Lie::EarlierShard, Occasion::EarlyRound) => check_unreached_record(&result),
                _ => check(&cluster, &result, &expected, occasion),
            });
            checked.with_context(|| format!("{lie:?}, {occasion:?}"))?;
        }
    }
    Ok(())
}

/// A cluster with these further flags, whose node az-b is behind a liar.
pub(super) async fn start(flags: &str) -> anyhow::Result<(Cluster, Liar)> {
    let flags = CLUSTER.split(' ').chain(flags.split_whitespace());
    let up_arguments = flags.map(str::to_owned).collect();
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    cluster.stop().await?;

    let hidden = format!("127.0.0.1:{}", ports::free(1, None)?);
    let path = cluster.data_dir().join("az-b/node.toml");
    let mut settings: toml::Table = toml::from_str(&std::fs::read_to_string(&path)?)?;
    settings.insert("kinesis_listen".to_owned(), hidden.clone().into());
    std::fs::write(&path, toml::to_string(&settings)?)?;

    let liar = Liar::start(&cluster.kinesis("az-b")?, hidden).await?;
    cluster.start_by_hand().await?;
    Ok((cluster, liar))
}

async fn run_with_lie(
    cluster: &Cluster,
    liar: &Liar,
    lie: Lie,
    occasion: Occasion,
) -> anyhow::Result<Value> {
    // The harmless fault `delay` marks the time of the lie.
    let length_ms = if occasion.has_rounds() { 30_000 } else { 4_000 };
    let lie_ms = if occasion == Occasion::LateRound { 26_000 } else { 0 };
    let script = json!([
        {"at_ms": 0, "fault": "split"},
        {"at_ms": lie_ms, "fault": "delay", "node": 0, "delay_ms": 1, "for_ms": length_ms - lie_ms},
    ]);
    std::fs::write(cluster.data_dir().join("script.json"), script.to_string())?;

    liar.be_honest();
    let rate = if occasion == Occasion::AtRate { " --rate 1000 --batch 20" } else { "" };
    let line = format!("chaos --scenario script.json --json --junit junit.xml{rate}");
    let mut chaos = Running::start(tristream(cluster, &line))?;
    chaos.until("delayed").await?;

    if lie.is_about_storage() {
        // Only the final readers meet the lie, so a round may have forgotten the victim by then.
        liar.choose_victim();
        chaos.until("the faults are over").await?;
    } else {
        // The split is over by then.
        sleep(Duration::from_secs(1)).await;
    }
    liar.tell(lie);

    let out = chaos.finish(1).await;
    ensure!(liar.has_told(), "the lie was never told: {out:?}");
    Ok(serde_json::from_str(&out?)?)
}

/// The run waits a minute for a reader to reach the record, which may have expired by the final
/// read. It then cannot count as lost, but its place was wrong in any case.
fn check_unreached_record(result: &Value) -> anyhow::Result<()> {
    ensure!(result["failed_checks"]["tips_are_fresh"].is_u64(), "{result}");
    ensure!(result["losses"]["lost"].as_u64() <= Some(1), "{result}");
    Ok(())
}

fn check(
    cluster: &Cluster,
    result: &Value,
    Expected { promise, lost }: &Expected,
    occasion: Occasion,
) -> anyhow::Result<()> {
    ensure!(!occasion.has_rounds() || result["rounds"] != 1, "no round has ended: {result}");
    let failed = result["failed_checks"][promise].as_u64();
    let failed = failed.with_context(|| format!("{promise} is not broken: {result}"))?;
    let missing = result["affected_records"][SURVIVE].as_u64().unwrap_or_default();
    ensure!(missing == *lost, "{result}");
    ensure!(result["losses"]["lost"] == *lost, "{result}");

    // The JUnit file has the line of the promise in its test case, and again in the text of the
    // terminal.
    let junit = std::fs::read_to_string(cluster.data_dir().join("junit.xml"))?;
    let line = format!("{promise:<24} BROKEN: ");
    let extents = Vec::from_iter(junit.split(&line).skip(1).filter_map(|it| it.lines().next()));
    ensure!(extents.len() >= 2, "{junit}");
    for extent in extents {
        has_all(extent, &[&format!("{failed} of ")])?;
        ensure!(*promise != SURVIVE || extent.starts_with("1 record affected"), "{extent}");
    }
    has_all(&junit, &[&format!(": {lost} of {} acked records lost", result["acked"])])?;

    let page = cluster.data_dir().join(result["report"].as_str().context("no page")?);
    let page = std::fs::read_to_string(page)?;
    let (_, entry) = page.split_once(&format!(r#""promise":"{promise}""#)).context("no entry")?;
    let (_, damage) = entry.split_once(r#""damage":"#).context("no damage")?;
    let count = if *promise == SURVIVE { *lost } else { failed };
    ensure!(damage.starts_with(&format!("\"{count} ")), "{damage:.80} instead of {count}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run lies"]
async fn a_cluster_that_is_slow_without_faults_breaks_no_promise_about_time() -> anyhow::Result<()>
{
    const SLOW: Duration = Duration::from_secs(4);

    let (cluster, liar) = Box::pin(start("")).await?;
    // The first slow put is over before the fault begins.
    let mut script = mild(6_000);
    script[0]["at_ms"] = json!(6_000);
    std::fs::write(cluster.data_dir().join("script.json"), script.to_string())?;
    let line = "chaos --scenario script.json --recover-within 3s";

    for (is_starved, verdict) in [(true, "OVERLOADED: a put took"), (false, "FAILED")] {
        liar.delay_a_put(if is_starved { SLOW } else { Duration::ZERO });
        let mut chaos = Running::start(tristream(&cluster, line))?;
        chaos.until("delayed").await?;
        liar.delay_a_put(SLOW);

        let out = chaos.finish(if is_starved { 3 } else { 1 }).await?;
        has_all(&out, &[verdict])?;
        ensure!(out.contains("BROKEN") != is_starved, "{out}");
    }
    Ok(())
}
