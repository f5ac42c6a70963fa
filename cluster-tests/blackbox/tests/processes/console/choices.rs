//! The page never acts on something that the user did not choose.

use anyhow::ensure;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::ZONES;

use super::LIMIT;
use super::endpoint::{Session, faults_of};
use super::logs::{node_with, press};

const HAS_NO_BUTTON: &str = "![...it.querySelectorAll('#put, #split, [data-action]')]
    .some(one => one.checkVisibility())";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn nothing_stands_in_for_a_missing_stream_or_shard() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=m:1", "--stream=n:1"], "cluster").await?;
    for view in ["stream", "records", "logs"] {
        for (place, words) in [("stream=x", "no stream named"), ("stream=m&shard=9", "no shard 9")]
        {
            session.open(&format!("{view}?{place}")).await?;
            session.page.sees("main > :not([hidden], noscript) h1", words).await?;
            session.page.wait("main", HAS_NO_BUTTON).await?;
        }
    }

    // Without a name in the address, the first stream is shown, and stays when another precedes it.
    session.open("records").await?;
    session.page.sees("#put", "tristream put m ").await?;
    session.run("stream create a --shards 1 --wait").await?;
    session.page.wait("#records-view .streams", "it.options.length == 3").await?;
    assert_eq!(session.page.value("document.querySelector('.streams').value").await?, "m");

    session.run("stream delete m").await?;
    session.page.sees("#absence", "There is no stream named “m”").await?;
    session.page.wait("main", HAS_NO_BUTTON).await?;
    session.page.select("#other-stream", "n").await?;
    session.page.sees("#put", "tristream put n ").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_changes_of_others_move_no_selection() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:3"], "stream?stream=s&shard=0").await?;
    session.page.sees("#merge", "tristream stream merge s 0 1").await?;

    session.run("stream split s 1 --wait").await?;
    session.page.sees("#no-change", "the adjacent shard has closed").await?;
    session.page.wait("#merge button", "!!it.ariaDisabled").await?;
    session.run("stream split s 0 --wait").await?;
    session.page.sees("#no-change", "shard 0 is closed").await?;
    session.page.wait("#split button", "!!it.ariaDisabled").await?;

    // A confirmation is for the stream that it was opened for, and not for a later one of its name.
    session.page.click("#ask-delete").await?;
    session.run("stream delete s").await?;
    let create = async || session.run("stream create s --shards 1 --wait").await.map(Some);
    admin::wait("the name to be free", LIMIT, create).await?;
    session.page.click("#confirm [name=go]").await?;
    session.page.sees("#confirm output", "not found. Nothing was changed").await?;
    session.run("put s alive").await?;

    session.run("stream create t --shards 1 --wait").await?;
    session.open("faults").await?;
    session.page.click("[value=calls]").await?;
    session.page.sees("#impose", "--stream s").await?;
    session.run("stream delete s").await?;
    session.page.sees("#caution", "needs a stream").await?;
    session.page.wait("#impose [name=go]", "!!it.ariaDisabled").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_target_of_a_fault_stays_whichever_node_serves() -> anyhow::Result<()> {
    let mut session = Session::start(&[], "faults").await?;
    let mut targets = vec![];
    for (dead, serving) in [("az-a,az-c", "az-b"), ("az-b,az-c", "az-a")] {
        session.run(&format!("fault kill --az {dead}")).await?;
        session.page.sees("#served", serving).await?;
        targets.push(session.page.text("#target").await?);
        session.run("fault heal").await?;
        session.page.sees("#fault-words", "No faults are active").await?;
    }
    assert_eq!(targets, ["az-b", "az-b"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn healing_stops_the_election_with_a_short_log() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    for heals_on_page in [true, false] {
        // The experiment's puts then wait until the test heals.
        let leader = node_with(&mut session.page, "b.role").await?;
        for follower in ZONES.into_iter().filter(|zone| *zone != leader) {
            press(&mut session.page, follower, "slow").await?;
        }
        session.page.wait("#log-rows", "it.textContent.split('slow disk').length == 3").await?;
        let puts = session.page.value("document.querySelectorAll('#log-puts tr').length").await?;

        session.page.click("[data-action=elect]").await?;
        session.page.wait("#log-puts", &format!("it.rows.length > {puts}")).await?;
        if heals_on_page {
            session.page.click("#log-actions [data-action=heal]").await?;
        } else {
            session.run("fault heal").await?;
        }

        session.page.wait("#log-actions", "!it.querySelector('[aria-busy]')").await?;
        for zone in ZONES {
            let faults = faults_of(&session.cluster, zone).await?;
            ensure!(faults.is_empty(), "{zone} has {faults:?}");
        }
        session.page.wait("#log-rows", "!/slow disk|cut/.test(it.innerText)").await?;
    }
    Ok(())
}
