//! Splits and merges in the Logs view, and the states in which shards end.

use anyhow::{Context, ensure};
use serde_json::Value;
use tristream_blackbox::clusters::processes::Cluster;

use super::Browser;
use super::logs::{EVENTS, check_no_errors, node_with, open, press, run};

/// Presses a button of a reshard, and cuts off the parent's leader while it is under way.
async fn reshard(page: &mut Browser, action: &str, cut_in: Option<u32>) -> anyhow::Result<()> {
    let button = format!("[data-action={action}]");
    page.confirm(&button).await?;
    page.sees("#log-reshard-title", action).await?;
    if let Some(parent) = cut_in {
        let leader = node_with(page, &format!("[data-shard='{parent}'] b.role")).await?;
        press(page, &leader, "cut").await?;
        page.sees(".cut:not(:empty)", &format!("{leader} is cut off")).await?;
        // The cut has come before the publication.
        page.wait("#log-steps [value='5']", "it.disabled").await?;
    }

    page.sees("#log-step", "A reader must finish").await?;
    page.wait(&button, "!it.ariaBusy").await?;
    page.click("#log-actions [data-action=heal]").await?;
    page.wait("#log-rows", "!it.querySelector('.isolated, .old')").await?;
    page.sees("#log-words", "closed and dormant").await
}

/// A reader must get the key's puts in order from shards 0, 1 and 3, just as the page lists them.
async fn check_order(cluster: &Cluster, page: &mut Browser) -> anyhow::Result<()> {
    let mut read = vec![];
    for line in run(cluster, "tail playground --from trim-horizon --no-follow").await?.lines() {
        let words: Vec<_> = line.split_whitespace().collect();
        let data: Value = serde_json::from_str(words[3])?;
        read.push((words[1].parse::<u32>()?, data["put"].as_u64().context("no put")?));
    }
    ensure!(read.is_sorted_by(|one, next| one.1 < next.1), "{read:?}");

    let mut shards: Vec<_> = read.iter().map(|(shard, _)| *shard).collect();
    shards.dedup();
    assert_eq!(shards, [0, 1, 3]);

    let listed = "[...document.querySelectorAll('#log-puts tr')].reverse()
        .filter(row => /committed|acknowledged/.test(row.textContent))
        .map(({ cells: [put, shard] }) => [Number(shard.textContent),
            [...put.textContent].reduce((sum, letter) => 26 * sum + letter.charCodeAt() - 64, 0)])";
    assert_eq!(serde_json::from_value::<Vec<(u32, u64)>>(page.value(listed).await?)?, read);
    let order = "/gets A B.* from shard.0, then .+ from shard.1, then .+ from shard.3/";
    page.wait("#log-order", &format!("{order}.test(it.textContent)")).await?;
    check_no_errors(page)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_key_keeps_its_order_through_a_split_and_a_merge() -> anyhow::Result<()> {
    let (cluster, mut page) = open(&[]).await?;
    reshard(&mut page, "split", None).await?;
    page.sees("#log-rows [data-shard='0']", "seal").await?;
    page.sees("#log-rows [data-shard='1'] ins", "waited").await?;
    page.sees("#log-rows [data-shard='2']", "open").await?;
    page.sees(EVENTS, "which waited, is committed").await?;

    page.wait(
        "#log-back",
        "it.click(), /created shards 1 and 2/.test(window['log-step'].innerText)",
    )
    .await?;
    page.wait("#log-rows", "!it.querySelector('[data-kind=open]:not(.later)')").await?;
    page.click("#log-steps [value='3']").await?;
    page.sees("#log-step", "sealed shard 0").await?;

    reshard(&mut page, "merge", None).await?;
    check_order(&cluster, &mut page).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn it_also_does_when_a_leader_is_cut_off_in_each() -> anyhow::Result<()> {
    let (cluster, mut page) = open(&[]).await?;
    reshard(&mut page, "split", Some(0)).await?;
    reshard(&mut page, "merge", Some(1)).await?;
    check_order(&cluster, &mut page).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_entries_and_states_of_another_client_have_names() -> anyhow::Result<()> {
    let (cluster, mut page) = open(&["--retention-override", "20s"]).await?;
    run(&cluster, "put playground private --key private").await?;
    page.sees("#log-rows", "1 rec.").await?;

    run(&cluster, "stream split playground 0").await?;
    page.sees("#log-words", "Shard 0 is closed and dormant, and needs no leader").await?;
    page.wait(EVENTS, "it.querySelectorAll('b').length == 6").await?;
    page.wait("#logs-view", "!/unread|private/.test(it.innerText)").await?;
    page.sees("#log-words", "Shard 0 has expired").await?;

    run(&cluster, "stream delete playground").await?;
    page.sees("#log-words", "This stream was deleted").await?;
    let create = async || run(&cluster, "stream create playground --shards 1").await.map(Some);
    tristream_blackbox::clusters::admin::wait("the name to be free", super::LIMIT, create).await?;
    page.sees("#log-words", "leads in term").await?;

    run(&cluster, "stream delete playground").await?;
    page.sees("#log-words", "This stream was deleted").await?;
    page.click("#log-leave").await?;
    page.sees("#create-view", "Create a stream").await?;
    check_no_errors(&mut page)
}
