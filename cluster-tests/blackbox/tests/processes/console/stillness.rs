//! A click acts on what the user aimed at, once, and asks first if it cannot be undone.

use anyhow::ensure;
use serde_json::json;
use tristream_blackbox::clients::leases;
use tristream_blackbox::clients::queues;
use tristream_blackbox::clusters::processes::ZONES;

use super::endpoint::{Session, faults_of};

const VIEWS: [&str; 7] = [
    "cluster",
    "stream?stream=playground&shard=0",
    "records?stream=playground",
    "logs?stream=playground&shard=0",
    "consumers",
    "queues",
    "faults",
];
const FAULTS: [&str; 4] = ["kill --az az-b", "heal", "partition --az az-a,az-c", "heal"];

/// A cluster of which every view has something to show.
async fn start() -> anyhow::Result<Session> {
    let session = Session::start(&["--stream=playground:2"], "cluster").await?;
    let address = session.cluster.kinesis("az-a")?;
    leases::create(&address).await?;
    leases::put_lease(&address, "shardId-000000000001", "TRIM_HORIZON", "worker").await?;
    queues::create(&session.cluster).await?;
    Ok(session)
}

/// Puts records whose keys, number and size differ from step to step, and changes the faults.
async fn disturb(session: &mut Session, step: usize) -> anyhow::Result<()> {
    let has_majority = step % FAULTS.len() != 3;
    if has_majority {
        let line = |at: usize| format!("key{} {}\n", at % (1 + step % 7), "x".repeat(at * step));
        let file = session.cluster.data_dir().join("lines");
        std::fs::write(&file, String::from_iter((0..3 + 5 * step).map(line)))?;
        session.run(&format!("put playground --key-field 1 --file {}", file.display())).await?;
    }
    session.run(&format!("fault {}", FAULTS[step % FAULTS.len()])).await?;
    session.page.settle().await
}

async fn watch(session: &mut Session, view: &str) -> anyhow::Result<()> {
    session.open(view).await?;
    session.page.settle().await?;
    session.page.value(concat!(include_str!("stillness.js"), "0")).await.map(drop)
}

async fn check_nothing_has_moved(session: &mut Session, view: &str) -> anyhow::Result<()> {
    let moved = session.page.value("[...stillness.moved]").await?;
    ensure!(moved == json!([]), "{view}: {moved:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn each_button_stays_under_the_pointer_while_load_and_faults_arrive() -> anyhow::Result<()> {
    let mut session = start().await?;
    session.page.resize(1280, 800).await?;

    for view in VIEWS {
        watch(&mut session, view).await?;
        let count = session.page.value("stillness.targets().length").await?;
        let count: usize = serde_json::from_value(count)?;

        // Later steps also reach the controls that have appeared meanwhile.
        for step in 0..(count + 1).next_multiple_of(FAULTS.len()) {
            let target = format!("(all => all[{step} % all.length])(stillness.targets())");
            let [x, y] = session.page.point_at(&target).await?;
            let name_there = format!("stillness.nameAt({x}, {y})");
            let before = session.page.value(&name_there).await?;
            ensure!(before.is_string(), "{view}: control {step} is covered");

            disturb(&mut session, step).await?;
            assert_eq!(session.page.value(&name_there).await?, before, "{view}");
        }
        check_nothing_has_moved(&mut session, view).await?;
    }

    watch(&mut session, VIEWS[3]).await?;
    session.run("stream split playground 0 --wait").await?;
    session.page.sees("#log-words", "closed and dormant").await?;
    check_nothing_has_moved(&mut session, "a split").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn no_control_moves_on_a_phone() -> anyhow::Result<()> {
    let mut session = start().await?;
    session.page.resize(390, 740).await?;

    for view in VIEWS {
        watch(&mut session, view).await?;
        for step in 0..FAULTS.len() {
            disturb(&mut session, step).await?;
        }
        check_nothing_has_moved(&mut session, view).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn what_cannot_be_undone_asks_first() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:2"], "cluster").await?;
    let shards = session.run("stream shards s --json").await?;

    for (view, button, question) in [
        ("stream?shard=0", "#split button", "Split shard 0 of s?"),
        ("stream?shard=0", "#merge button", "Merge shards 0 and 1 of s?"),
        ("stream?shard=0", "#scale button", "Scale s to 4 shards?"),
        ("logs?shard=1", "[data-action=split]", "Split shard 1 of s?"),
        ("faults", "#impose button", "Wipe az-b?"),
    ] {
        session.open(view).await?;
        if view == "faults" {
            session.page.click("[value=wipe]").await?;
        }
        session.page.click(button).await?;
        session.page.sees("#question", question).await?;

        // A double click whose second half lands in the dialog does not agree.
        let agree = session.page.point_at("document.querySelector('#confirm [name=go]')").await?;
        session.page.press_at(agree, 2).await?;
        session.page.click("#cancel").await?;
    }

    session.page.settle().await?;
    let ids = |text: &str| text.matches("shardId-").count();
    assert_eq!(ids(&session.run("stream shards s --json").await?), ids(&shards));
    ensure!(ids(&shards) > 0, "{shards}");
    session.page.sees("#fault-words", "No faults are active").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_double_click_cuts_off_one_leader_once() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    let button = "[data-action=isolate]";
    session.page.wait(button, "!it.ariaDisabled").await?;

    let place = session.page.point_at(&format!("document.querySelector('{button}')")).await?;
    session.page.press_at(place, 1).await?;
    // This is the worst moment for the second half.
    session.page.sees("#log-puts", "B").await?;
    session.page.wait(button, "!it.ariaDisabled").await?;
    session.page.press_at(place, 2).await?;
    session.page.settle().await?;

    let mut faults = vec![];
    for zone in ZONES {
        faults.extend(faults_of(&session.cluster, zone).await?);
    }
    assert_eq!(faults, ["partition"]);
    session.page.wait("#log-puts", "it.rows.length == 2").await
}
