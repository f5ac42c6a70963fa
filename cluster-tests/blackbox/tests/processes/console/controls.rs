//! What the page offers: new and deleted streams, the ways between its views, and its use with a
//! keyboard or a phone.

use anyhow::ensure;

use super::Browser;
use super::endpoint::Session;
use super::logs::check_no_errors;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_second_stream_is_created_and_deleted_after_a_confirmation() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=first:1"], "records").await?;
    session.page.click("#new-stream").await?;
    session.page.write("#create [name=stream]", "first").await?;
    session.page.click("#create button").await?;
    session.page.sees("#create output", "already exists. Nothing was changed: choose").await?;

    session.page.write("#create [name=stream]", "second").await?;
    session.submit("#create").await?;
    session.page.sees("#split", "tristream stream split second").await?;

    session.page.click("#ask-delete").await?;
    session.page.sees("#confirmation", "Delete the stream second?").await?;
    session.page.press_enter().await?;
    session.page.wait("body", "!it.querySelector('#confirmation').open").await?;
    ensure!(session.run("stream list").await?.contains("second"), "Enter must cancel");

    session.page.click("#ask-delete").await?;
    session.page.click("#confirm [name=go]").await?;
    session.page.sees("#absence", "Stream second has been deleted").await?;
    ensure!(session.run("stream list").await?.contains("first"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn either_child_can_merge_and_a_closed_shard_says_so() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "cluster").await?;
    for (parent, child, merged) in [(0, 2, 3), (3, 4, 6)] {
        session.run(&format!("stream split s {parent} --wait")).await?;
        session.open(&format!("logs?stream=s&shard={child}")).await?;
        session.page.confirm("[data-action=merge]").await?;
        session.page.wait("[data-action=merge]", "!it.ariaBusy").await?;
        assert_eq!(session.page.text("#log-error").await?, "");
        session.page.sees("#log-reshard-title", &format!("into shard {merged}")).await?;
    }

    session.open("logs?stream=s&shard=0").await?;
    session.page.sees("#log-shard", "shard 5 (closed)shard 6").await?;
    ensure!(!session.page.text("#log-shard").await?.contains("6 (closed)"));
    session.page.sees("#log-closed", "This shard is closed").await?;
    session.page.click("#log-closed a").await?;
    session.page.wait("[data-action=put]", "!it.ariaDisabled").await?;
    assert_eq!(session.page.text("#log-closed").await?, "");
    check_no_errors(&mut session.page)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_child_is_offered_the_merge_with_its_sibling() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:3"], "cluster").await?;
    session.run("stream split s 1 --wait").await?;
    for child in [3, 4] {
        session.open(&format!("stream?stream=s&shard={child}")).await?;
        session.page.sees("#shard", &format!("Shard {child}")).await?;
        session.page.sees("#merge", "tristream stream merge s 3 4").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_cluster_leads_to_a_nodes_faults_and_each_view_reports_it() -> anyhow::Result<()> {
    let mut session = Session::start(&[], "consumers").await?;
    session.run("fault kill --az az-c").await?;
    for view in ["consumers", "queues", "stream"] {
        session.visit(view).await?;
        session.page.sees("#alert", "az-c is dead and has not responded").await?;
    }

    session.visit("cluster").await?;
    session.page.sees("#node-faults", "az-c (1 active)").await?;
    session.page.click("#node-faults a:last-child").await?;
    session.page.sees("#target", "az-c").await?;
    session.page.sees("#imposed", "az-c is dead").await
}

/// Presses Enter on a button, which must still have the focus when `done` holds for it.
async fn press_enter(page: &mut Browser, button: &str, done: &str) -> anyhow::Result<()> {
    enter(page, button).await?;
    keeps_focus(page, button, done).await
}

async fn enter(page: &mut Browser, button: &str) -> anyhow::Result<()> {
    page.wait(button, "!it.disabled && !it.ariaDisabled && (it.focus(), true)").await?;
    page.press_enter().await
}

async fn agree_by_keyboard(page: &mut Browser, button: &str) -> anyhow::Result<()> {
    enter(page, button).await?;
    enter(page, "#confirm [name=go]").await
}

async fn keeps_focus(page: &mut Browser, button: &str, done: &str) -> anyhow::Result<()> {
    page.wait(button, done).await?;

    // A browser takes the focus from a disabled button only when it next draws.
    let has_focus = format!(
        "new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(drawn)))
            .then(() => document.activeElement.matches({button:?}))"
    );
    ensure!(page.value(&has_focus).await? == true, "{button} has lost the focus");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn buttons_keep_the_focus_and_a_phone_shows_steps_with_their_logs() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    let page = &mut session.page;
    page.resize(390, 740).await?;

    let shows = |text: &str| format!("document.querySelector('main').innerText.includes('{text}')");
    press_enter(page, "[data-action=put]", &shows("acknowledged")).await?;
    press_enter(page, "[data-node=az-b] [data-action=slow]", &shows("slow disk")).await?;
    press_enter(page, "[data-node=az-b] [data-action=heal]", &shows("is healed")).await?;
    agree_by_keyboard(page, "[data-action=split]").await?;
    let has_ended = format!("!it.ariaBusy && {}", shows("must finish"));
    keeps_focus(page, "[data-action=split]", &has_ended).await?;
    press_enter(page, "#log-steps [value='3']", "!!it.ariaCurrent").await?;

    for node in ["az-a", "az-b", "az-c"] {
        let are_both_seen = format!(
            "(() => {{
                const logs = document.querySelector('[data-node={node}] .parts');
                logs.scrollIntoView();
                const steps = document.querySelector('#log-reshard').getBoundingClientRect();
                return logs.getBoundingClientRect().bottom <= steps.top && steps.bottom <= innerHeight + 1;
            }})()"
        );
        ensure!(page.value(&are_both_seen).await? == true, "{node}");
    }

    // The steps can be closed, and the way back to the present is always in sight.
    page.click("#log-fold").await?;
    page.wait("#log-reshard", "it.offsetHeight < 50").await?;
    let is_in_sight = "(({ x, y, width, height }) =>
        it == document.elementFromPoint(x + width / 2, y + height / 2))(it.getBoundingClientRect())";
    for top in [0, 600, 100_000] {
        page.wait("#log-pause", &format!("scrollTo(0, {top}), {is_in_sight}")).await?;
    }
    page.sees("#log-pause", "Go live").await?;

    session.open("stream?stream=s&shard=1").await?;
    agree_by_keyboard(&mut session.page, "#merge button").await?;
    keeps_focus(&mut session.page, "#merge button", &shows("created from 1 and 2")).await
}
