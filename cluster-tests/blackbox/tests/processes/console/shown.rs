//! What the page shows belongs to what was asked.

use anyhow::{Context, ensure};
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::ZONES;

use super::api::Page;
use super::endpoint::{Session, load};
use super::{Browser, LIMIT};

/// Gives the page each node's first account of its logs again and again. It is true once all three
/// have arrived.
const FREEZE_LOGS: &str = "window.frozen ??= (send => {
    const frozen = new Map();
    fetch = async (to, how) => {
        if (!to.includes('api/family')) return send(to, how);
        const node = new URLSearchParams(to).get('node');
        if (!frozen.has(node)) frozen.set(node, await (await send(to, how)).text());
        return new Response(frozen.get(node));
    };
    return frozen;
})(fetch), frozen.size == 3";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_receipt_is_that_of_the_put_or_of_the_search() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "cluster").await?;
    session.run("put s earlier --key bob").await?;

    for find in ["bob", "1h"] {
        session.open(&format!("records?stream=s&find={find}")).await?;
        session.page.sees("#record", "earlier").await?;
        session.submit("#put").await?;
        session.page.settle().await?;
        let record = session.page.text("#record").await?;
        ensure!(record.contains("hello"), "after a put during the search for {find}: {record}");
    }

    session.page.write("#search input", "nobody").await?;
    session.page.click("#search button").await?;
    session.page.sees("#meaning", "None found").await?;
    assert_eq!(session.page.text("#record-title").await?, "No record selected");

    // Nor does a put that fails leave the receipt of another record.
    session.open("records?stream=s").await?;
    session.page.sees("#record", "hello").await?;
    session.page.write("#put [name=key]", &"k".repeat(257)).await?;
    session.page.click("#put button").await?;
    session.page.sees("#put output", "1 to 256 characters").await?;
    session.page.settle().await?;
    assert_eq!(session.page.text("#record-title").await?, "No record selected");
    Ok(())
}

/// Puts in the Logs view, and returns the letter of that put.
async fn put(page: &mut Browser) -> anyhow::Result<String> {
    page.sees("#log-words", "has committed").await?;
    let before = page.value("document.querySelectorAll('#log-puts tr').length").await?;
    page.click("[data-action=put]").await?;
    page.wait("#log-puts", &format!("it.rows.length > {before}")).await?;
    page.sees("#log-puts tr", "acknowledged").await?;
    page.text("#log-puts td").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn no_two_puts_of_a_stream_have_the_same_letter() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:2"], "logs?stream=s&shard=0").await?;
    assert_eq!(put(&mut session.page).await?, "A");
    session.open("logs?stream=s&shard=1").await?;
    assert_eq!(put(&mut session.page).await?, "B");

    // Another browser learns the last letter from the nodes.
    let mut other = session.second_browser("logs?stream=s&shard=0").await?;
    assert_eq!(put(&mut other).await?, "C");

    // Two browsers that put at the same moment choose the same letter, and the node refuses one.
    session.open("logs?stream=s&shard=0").await?;
    session.page.sees("#log-puts", "C").await?;
    session.page.wait("body", FREEZE_LOGS).await?;
    assert_eq!(put(&mut other).await?, "D");
    session.page.click("[data-action=put]").await?;
    other.sees("#log-puts tr", "E").await?;
    other.sees("#log-puts tr", "acknowledged").await?;
    drop(other);

    // The stream has the last letter when the nodes have forgotten it.
    session.run("fault kill --az az-a,az-b,az-c").await?;
    session.run("fault heal").await?;
    admin::wait_whole(&session.cluster.kinesis("az-a")?, LIMIT).await?;
    let mut other = session.second_browser("logs?stream=s&shard=1").await?;
    assert_eq!(put(&mut other).await?, "F");

    let stored = session.run("tail s --from trim-horizon --no-follow --raw").await?;
    let mut stored: Vec<&str> = stored.lines().collect();
    stored.sort_unstable();
    assert_eq!(stored, Vec::from_iter((1..=6).map(|put| format!(r#"{{"put":{put}}}"#))));
    Ok(())
}

/// The elections up to a time in the first timeline that the page gets.
async fn elections_until(page: &mut Browser, time: u64) -> anyhow::Result<u64> {
    let count = format!(
        "import('./model.js').then(({{ hour }}) => hour.now ? hour.points
            .filter(point => point.time <= {time}).reduce((sum, point) => sum + point.elected, 0) : null)"
    );
    admin::wait("the timeline", LIMIT, async || Ok(page.value(&count).await?.as_u64())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn every_node_shows_the_elections_that_a_restarted_node_has_won() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:24"], "cluster").await?;
    session.page.open("about:blank").await?;
    let observer = Page::of(&session.cluster, "az-a").await?;
    let winner = Page::of(&session.cluster, "az-b").await?;

    // The elections of a new group do not count, so it may take several rounds.
    let won = admin::wait("az-b to win an election", LIMIT, async || {
        let view = admin::view(&session.cluster.kinesis("az-a")?).await?;
        let is_led_by_az_c = |(_, leader): &(_, Option<String>)| leader.as_deref() == Some("az-c");
        if view.leaders("s").iter().any(is_led_by_az_c) {
            session.run("fault kill --az az-c --for 6s").await?;
        }

        let report = winner.ask("report").await?;
        let mut samples = report["samples"].as_array().context("no samples")?.iter();
        Ok(samples.find(|sample| sample["elected"] != 0).and_then(|it| it["time"].as_u64()))
    })
    .await?;

    // Only az-a is asked before az-b forgets.
    admin::wait("az-a to have that sample", LIMIT, async || {
        let hour = observer.ask("hour").await?;
        let mut points = hour["points"].as_array().context("no points")?.iter();
        Ok(points.any(|point| point["time"].as_u64() > Some(won)).then_some(()))
    })
    .await?;
    session.run("fault kill --az az-b --for 1s").await?;
    admin::wait_whole(&session.cluster.kinesis("az-b")?, LIMIT).await?;

    let mut counts = vec![];
    for zone in ZONES.into_iter().rev() {
        let url = format!("http://{}", session.cluster.kinesis(zone)?);
        load(&mut session.page, &url, "cluster").await?;
        counts.push(elections_until(&mut session.page, won).await?);
    }
    session.open("cluster").await?;
    counts.push(elections_until(&mut session.page, won).await?);

    ensure!(counts[0] > 0);
    assert_eq!(counts, [counts[0]; 4]);
    Ok(())
}
