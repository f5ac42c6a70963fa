//! A change takes effect once, however often the browser sends it.

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::ZONES;

use super::api::Page;
use super::endpoint::{Session, faults_of};
use super::{Browser, LIMIT, start};

/// Sends each order twice, as a browser does when a connection breaks, and then hides the response
/// from the page once, so that the page sends it a third time.
const REPEAT_ORDERS: &str = "(send => {
    const seen = new Set();
    fetch = async (to, how) => {
        if (how.method != 'POST' || seen.has(to)) return send(to, how);
        await send(to, how);
        const response = await send(to, how);
        if (!to.includes('click=')) return response;
        seen.add(to);
        throw new TypeError('Failed to fetch');
    };
})(fetch)";

/// Stops the page's polling, and names the node that gets its next request: Chromium reuses the
/// connection that it has used last.
async fn serving_node(page: &mut Browser) -> anyhow::Result<String> {
    let ask = "(async () => {
        Object.defineProperty(document, 'hidden', { value: true, configurable: true });
        await new Promise(resolve => setTimeout(resolve, 1500));
        const { zones, me } = await (await fetch('api/cluster')).json();
        return zones[me].name;
    })()";
    Ok(page.value(ask).await?.as_str().context("no node")?.to_owned())
}

async fn resume_polling(page: &mut Browser) -> anyhow::Result<()> {
    page.value("delete document.hidden, dispatchEvent(new Event('refresh'))").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_put_whose_node_dies_is_stored_once() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "records?stream=s").await?;
    session.page.sees("#meaning", "None found").await?;
    session.run("put s first").await?;
    session.run("fault slow-disk --az az-a,az-b,az-c --by 800ms --for 5m").await?;
    let serving = serving_node(&mut session.page).await?;

    let witness = ZONES.into_iter().find(|zone| *zone != serving).context("no other node")?;
    let witness = Page::of(&session.cluster, witness).await?;
    let last_entry = async || {
        let account = witness.ask("family?stream=s&shard=0").await?;
        let terms = account["logs"]["0"]["terms"].as_array().context("no log")?;
        terms.last().and_then(|term| term["last"]["index"].as_u64()).context("no entry")
    };
    let before = last_entry().await?;

    // The node dies when another one has the record, but no disk has yet.
    session.page.click("#put button").await?;
    admin::wait("the entry", LIMIT, async || Ok((last_entry().await? > before).then_some(())))
        .await?;
    session.cluster.kill(&serving).await?;

    resume_polling(&mut session.page).await?;
    session.succeeds("#put").await?;
    let stored = session.run("tail s --from trim-horizon --no-follow --raw").await?;
    assert_eq!(stored, "first\nhello\n");
    session.page.sees("#record", "hello").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn killing_or_pausing_the_serving_node_is_no_error() -> anyhow::Result<()> {
    let mut session = Session::start(&[], "faults").await?;
    session.page.wait("[name=seconds]", "it.value = 600, true").await?;

    for (fault, state) in [("kill", "dead"), ("pause", "paused")] {
        let serving = serving_node(&mut session.page).await?;
        let place = ZONES.iter().position(|zone| *zone == serving).context("no such zone")?;
        session.page.click(&format!("#links button:nth-of-type({})", place + 1)).await?;
        session.page.sees("#target", &serving).await?;
        session.page.click(&format!("[value={fault}]")).await?;
        session.submit("#impose").await?;

        resume_polling(&mut session.page).await?;
        session.page.sees("#imposed", &format!("{serving} is {state}")).await?;

        // Another click is another order.
        session.page.click("#impose button").await?;
        session.page.sees("#impose output", &format!("{serving} was already {state}")).await?;
        session.page.click("#heal button").await?;
        session.page.wait("#impose", "!it.querySelector('output').textContent").await?;
        session.page.sees("#fault-words", "No faults are active").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn every_button_survives_the_repetition_of_its_order() -> anyhow::Result<()> {
    let mut session = Session::start(&[], "stream").await?;
    session.page.value(REPEAT_ORDERS).await?;

    session.page.write("#create [name=shards]", "1").await?;
    session.submit("#create").await?;
    session.confirm("#split button").await?;
    session.page.sees("#shape", "has 2 open shards").await?;
    session.confirm("#merge button").await?;
    session.page.sees("#shape", "has 1 open shard ").await?;
    session.confirm("#scale button").await?;
    session.page.sees("#shape", "has 2 open shards").await?;

    session.visit("records").await?;
    session.submit("#put").await?;
    session.submit("#put").await?;
    let stored = session.run("tail playground --from trim-horizon --no-follow --raw").await?;
    assert_eq!(stored, "hello\nhello\n", "two clicks are two records");

    session.visit("faults").await?;
    session.page.wait("[name=seconds]", "it.value = 600, true").await?;
    for (place, zone) in ZONES.into_iter().enumerate() {
        session.page.click(&format!("#links button:nth-of-type({})", place + 1)).await?;
        session.page.click("[value=disk]").await?;
        session.submit("#impose").await?;
        assert_eq!(faults_of(&session.cluster, zone).await?, ["slow_disk"], "{zone}");
    }
    session.submit("#heal").await?;

    session.visit("stream").await?;
    session.confirm("#ask-delete").await?;
    session.page.sees("#absence", "Stream playground has been deleted").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_repetition_undoes_no_later_click() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults", "--no-worker"]).await?;
    let first = Page::of(&cluster, "az-a").await?;
    let second = Page::of(&cluster, "az-c").await?;
    let delay = json!({"fault": "delay", "az": ["az-a"], "delay_ms": 1, "for_ms": 600_000});
    let delay = json!({"do": "inject", "az": "az-b", "order": delay});
    let pause = json!({"do": "halt", "az": "az-b", "how": "pause", "for_ms": 600_000});
    let heal = json!({"do": "heal"});

    for (click, order) in [("delay", &delay), ("pause", &pause), ("heal", &heal)] {
        assert_eq!(first.order(&format!("fault?click={click}"), order.clone()).await?, 200);
    }
    for (click, order) in [("delay", &delay), ("pause", &pause)] {
        assert_eq!(second.order(&format!("fault?click={click}"), order.clone()).await?, 200);
    }
    ensure!(!cluster.is_paused("az-b"));
    ensure!(faults_of(&cluster, "az-b").await?.is_empty());

    assert_eq!(first.order("fault?click=again", delay).await?, 200);
    assert_eq!(second.order("fault?click=heal", heal).await?, 200);
    assert_eq!(faults_of(&cluster, "az-b").await?, ["delay"]);
    assert_eq!(first.order("fault?click=..%2Fx", pause).await?, 400);
    Ok(())
}
