//! Each action gets an answer in the user's terms.

use anyhow::{Context, ensure};

use super::Browser;
use super::endpoint::Session;
use super::logs::{EVENTS, node_with, press};

/// Waits until a list has the effect, and checks that the cause is before it.
async fn check_order(
    page: &mut Browser,
    list: &str,
    cause: &str,
    effect: &str,
) -> anyhow::Result<()> {
    page.sees(list, effect).await?;
    page.sees(list, cause).await?;
    let text = page.text(list).await?;
    let is_newest_first = list == EVENTS;
    let is_in_order = if is_newest_first {
        text.rfind(effect) < text.rfind(cause)
    } else {
        text.find(cause) < text.find(effect)
    };
    ensure!(is_in_order, "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_halt_has_its_name_and_its_time_and_comes_before_the_election() -> anyhow::Result<()> {
    for (fault, state) in [("pause", "paused"), ("kill", "dead")] {
        let mut session = Session::start(&["--stream=s:1"], "logs").await?;
        let leader = node_with(&mut session.page, "b.role").await?;

        // The timeline leaves out the elections of a new shard, and the page must outlive the node.
        let other = if leader == "az-a" { "az-b" } else { "az-a" };
        let url = format!("http://{}", session.cluster.kinesis(other)?);
        super::endpoint::load(&mut session.page, &url, "cluster").await?;
        let points = "import('./model.js').then(({ hour }) => window.points = hour.points.length)";
        session.page.wait("body", &format!("{points}, window.points > 3")).await?;
        session.visit("logs").await?;
        node_with(&mut session.page, "b.role").await?;

        let line = format!("fault {fault} --az {leader} --for 5m");
        let mut command = session.cluster.tristream(&line);
        let _fault = command.kill_on_drop(true).spawn()?;
        let page = &mut session.page;
        check_order(page, EVENTS, &format!("{leader} is {state}"), "stood for term").await?;
        page.sees(&format!("[data-node={leader}] .who"), &format!("{state} for another 5")).await?;

        session.visit("faults").await?;
        session.page.sees("#imposed", &format!("{leader} is {state} for another 5")).await?;
        session.visit("cluster").await?;
        let cause = format!("{leader} was {state}");
        check_order(&mut session.page, "#happened", &cause, "elected a new leader").await?;
        session.run("fault heal").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn healing_the_other_end_of_a_link_says_whose_fault_it_is() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "faults").await?;
    let advice = "A fault of az-b still affects its links, so heal az-b.";
    session.run("fault partition --az az-b --from az-c --for 10m").await?;
    session.page.sees("#imposed", "az-b").await?;
    session.page.select("#heal select", "az-c").await?;
    session.submit("#heal").await?;
    session.page.sees("#unhealed", advice).await?;

    session.open("logs").await?;
    press(&mut session.page, "az-c", "heal").await?;
    session.page.sees("#log-unhealed", advice).await?;
    press(&mut session.page, "az-b", "heal").await?;
    session.page.wait("#log-notes", "!it.querySelector('#log-unhealed').textContent").await
}

async fn search(page: &mut Browser, text: &str, answer: &str) -> anyhow::Result<()> {
    page.write("#search input", text).await?;
    page.click("#search button").await?;
    page.sees("#meaning", answer).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn what_is_typed_is_taken_or_refused_with_its_reason() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "records").await?;
    session.page.write("#put [name=data]", &"\"".repeat(65_536)).await?;
    session.submit("#put").await?;
    let stored = session.run("tail s --from trim-horizon --no-follow --raw").await?;
    assert_eq!(stored.trim_end().len(), 65_536);

    let page = &mut session.page;
    page.sees("#record", ", term ").await?;
    let number = page.value(r"/\d{56}/.exec(document.body.textContent)[0]").await?;
    let number = number.as_str().context("no sequence number")?;
    page.write("#put [name=data]", &"é".repeat(32_769)).await?;
    page.click("#put button").await?;
    page.sees("#put output", "at most 65,536 bytes, and this has 65,538").await?;

    // Whichever digit is wrong, the search ends.
    let has_ended = "/None found|No record can have/.test(it.textContent)";
    for at in (0..number.len()).step_by(3) {
        let digit = if &number[at..=at] == "7" { "8" } else { "7" };
        search(page, "31 Feb 2027 10:00", "no such date").await?;
        let mistyped = format!("{}{digit}{}", &number[..at], &number[at + 1..]);
        search(page, &mistyped, "this sequence number").await?;
        page.wait("#meaning", has_ended).await?;
    }
    search(page, &number[1..], "has 56 digits, and this has 55").await?;
    search(page, "2027-02-29T10:00:00Z", "no such date").await?;
    search(page, "29 Feb 2024 10:00", "since 29 Feb 2024").await?;

    page.click("#new-stream").await?;
    page.write("#create [name=shards]", "10000000000").await?;
    page.click("#create button").await?;
    page.sees("#create output", "No cluster can have 10000000000 shards").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_theme_is_remembered_and_the_map_marks_closed_shards() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "stream").await?;
    session.page.sees("#theme", "Dark").await?;
    session.page.click("#theme").await?;
    session.open("stream").await?;
    session.page.wait("html", "it.style.colorScheme == 'dark'").await?;

    let note_texts = "window.drawn = new Set(), (pen => (draw => pen.fillText = function (...all) {
        drawn.add(String(all[0]));
        draw.apply(this, all);
    })(pen.fillText))(CanvasRenderingContext2D.prototype), 0";
    session.page.value(note_texts).await?;
    session.page.settle().await?;
    session.run("stream split s 0 --wait").await?;
    session.page.wait("#map", "drawn.has('0 closed') && !drawn.has('1 closed')").await
}
