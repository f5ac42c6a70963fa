//! Runs `tristream-lab chaos` for half a minute: every kind of fault hits real processes, no
//! promise breaks, and `verify` judges the recording of the run in the same way.

#![allow(clippy::print_stdout)]

mod command;
mod costs;
mod deaths;
mod endpoint;
mod kinds;
mod liar;
mod lies;
mod load_only;
mod scripts;
mod shaped;
mod statements;
mod verdicts;

use std::time::Duration;

use anyhow::ensure;
use tokio::sync::Semaphore;
use tristream_blackbox::clients::Kind;
use tristream_blackbox::clients::producers::Pace;
use tristream_blackbox::runs::chaos::{self, Report, Settings};
use tristream_checker::recording;

/// A run under load keeps a core busy. More of them at once would overload each other's clusters.
static LOADED_RUNS: Semaphore = Semaphore::const_new(2);

async fn run_clean(change: impl FnOnce(&mut Settings)) -> anyhow::Result<Report> {
    let _turn = LOADED_RUNS.acquire().await?;
    let seed = match std::env::var("TRISTREAM_SEED") {
        Ok(seed) => seed.parse()?,
        Err(_) => rand::random::<u32>().into(),
    };
    println!("again with TRISTREAM_SEED={seed}");
    let mut settings = Settings {
        storm: Duration::from_secs(30),
        seed,
        producers: 4,
        clients: chaos::CLIENTS,
        pace: chaos::PACE,
        shards: 2,
        durability: Default::default(),
        history: None,
    };
    change(&mut settings);
    let directory = tempfile::tempdir()?;
    let report = chaos::run(&settings, Some(directory.path().join("chaos.html")), &|words| {
        println!("{words}")
    })
    .await?;
    println!("{report:#?}");
    ensure!(report.is_clean(), "TRISTREAM_SEED={seed}: {report:#?}");
    ensure!(report.acked > 200, "only {} acks", report.acked);
    ensure!(report.faults.len() == 7, "some kinds of fault never came");
    Ok(report)
}

/// Only a client that makes a single attempt can check that a put refused with 503 was not stored.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn no_promise_breaks_for_an_sdk_without_retries() -> anyhow::Result<()> {
    let change = |settings: &mut Settings| {
        settings.shards = 3;
        settings.producers = 6;
        settings.clients = [Kind::RustSdk(1); 2];
        settings.pace = Pace { batch_max: 20, pause: Duration::ZERO, again: true };
    };
    run_clean(change).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_promise_breaks_in_half_a_minute_of_chaos() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let history = directory.path().join("chaos.jsonl");
    let report = run_clean(|settings| settings.history = Some(history.clone())).await?;
    let faults = std::fs::read_to_string(&history)?.matches(r#""event":"fault""#).count();
    let inflicted: u64 = report.faults.values().map(|count| count.inflicted).sum();
    ensure!(faults as u64 == 2 * inflicted, "{faults} lines of {inflicted} faults");
    let text = std::fs::read_to_string(&history)?;
    let notes = |kind: &str| text.matches(&format!(r#""note":"{kind}""#)).count() as u64;
    // A node of a busy machine may fall silent by itself.
    let foreign =
        text.lines().filter(|it| it.contains("fault_begins") && it.contains("foreign-")).count()
            as u64;
    ensure!(
        notes("fault_begins") == inflicted + foreign && notes("leaders") > 1,
        "the page lacks lanes"
    );
    ensure!(notes("replicas") > 0, "the page does not show the replacement of the wiped node");
    for reader in ["live", "live-native", "subscriber"] {
        ensure!(text.contains(&format!(r#""by":"{reader}","event":"observed""#)), "{reader}");
    }
    // The form in which users record says the same.
    let settings = recording::Settings { all_puts: true, ..recording::Settings::default() };
    let judged = recording::judge(&[history], &settings)?;
    ensure!(judged.is_clean(), "{judged:#?}");
    for case in &judged.promises {
        ensure!(case.ruling == recording::Ruling::Held, "{case:?}");
    }
    ensure!(judged.acked == report.acked, "{} and {}", judged.acked, report.acked);
    Ok(())
}
