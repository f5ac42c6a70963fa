//! The page says only what it knows.

use anyhow::ensure;

use super::endpoint::Session;
use super::logs::{EVENTS, node_with};

/// Keeps the page's next change from the nodes until `release()` is called.
const HOLD_CHANGE: &str = "(send => fetch = async (to, how) => {
    if (to.includes('api/change')) await new Promise(resolve => window.release = resolve);
    return send(to, how);
})(fetch), 0";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn an_election_is_at_the_request_of_a_leader_that_drains() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    let leader = node_with(&mut session.page, "b.role").await?;
    session.page.click("[data-action=put]").await?;
    session.page.sees("#log-puts", "committed, 3 disks").await?;
    session.run(&format!("drain {leader}")).await?;
    session.page.sees("#log-votes", &format!("stood and won, at the request of {leader}")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_put_in_a_later_shard_is_not_called_unstored() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    for action in ["split", "merge"] {
        let button = format!("[data-action={action}]");
        session.page.confirm(&button).await?;
        session.page.sees("#log-reshard-title", action).await?;
        session.page.wait(&button, "!it.ariaBusy").await?;
    }

    session.open("logs?stream=s&shard=0").await?;
    session.page.sees("#log-puts", "not in shard 1; its retry goes to a child").await?;
    let text = session.page.text("#log-body").await?;
    ensure!(!text.contains("sealednot stored"), "{text}");
    session.page.wait("#log-indexes", "!it.textContent.includes('waits')").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_page_without_a_network_says_so() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    let page = &mut session.page;

    // The first put of a page begins with a question of its own.
    for letter in ["A", "B"] {
        page.sees("#log-words", "has committed").await?;
        page.block(&["*"]).await?;
        page.sees("#log-words", "This page cannot reach the cluster").await?;
        page.click("[data-action=put]").await?;
        page.sees("#log-error", "This page cannot reach the cluster. Nothing was put").await?;

        page.block(&[]).await?;
        page.sees(EVENTS, "responds again").await?;
        page.sees("#log-words", "has committed").await?;
        page.click("[data-action=put]").await?;
        page.sees("#log-puts tr", letter).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_link_shows_what_its_faults_do_together() -> anyhow::Result<()> {
    let mut session = Session::start(&[], "faults").await?;
    let link = "#links button:nth-of-type(4)";
    for (fault, note) in [
        ("delay --az az-b --by 100ms", "+100\u{a0}ms"),
        ("delay --az az-b --by 250ms", "+350\u{a0}ms"),
        ("delay --az az-a --by 20ms --direction to", "+370\u{a0}ms to B; +350\u{a0}ms to A"),
        ("heal", "ms"),
        ("loss --az az-a --share 50%", "50\u{a0}% lost"),
        ("loss --az az-b --share 50%", "75\u{a0}% lost"),
    ] {
        session.run(&format!("fault {fault}")).await?;
        session.page.sees(link, note).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_split_that_another_has_preceded_names_its_puts() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    session.page.value(HOLD_CHANGE).await?;
    session.page.click("#log-slow").await?;
    session.page.confirm("[data-action=split]").await?;
    session.page.wait("body", "!!window.release").await?;

    session.run("stream split s 0 --wait").await?;
    session.page.value("release()").await?;
    session.page.sees("#log-error", "the records that this page has put stay").await?;
    let error = session.page.text("#log-error").await?;
    ensure!(!error.contains("Nothing was changed"), "{error}");
    ensure!(!session.run("tail s --from trim-horizon --no-follow").await?.is_empty());
    Ok(())
}
