//! The console in a real browser, on a real cluster. What needs no browser is in `console/api.rs`.

#![allow(clippy::print_stdout)]

mod aggregates;
mod answers;
mod api;
mod browser;
mod choices;
mod clicks;
mod compose;
mod controls;
mod endpoint;
mod errors;
mod knowledge;
mod logs;
mod proof_page;
mod proxy;
mod reshards;
mod rights;
mod search;
mod shown;
mod six_nodes;
mod stillness;
mod under_chaos;

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_blackbox::clients::leases;
use tristream_blackbox::clients::queues;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;

use browser::Browser;

/// For anything to happen on a very busy machine.
const LIMIT: Duration = Duration::from_secs(120);

const KEY: &str = "\"'><img src=x onerror=alert(1)> שלום \u{202e}&amp;#?";
const DATA: &str = "</td><script>alert(2)</script> مرحبا `$(id)`";

async fn start(flags: &[&str]) -> anyhow::Result<Cluster> {
    let up_arguments = flags.iter().map(|flag| (*flag).to_owned()).collect();
    Cluster::start(Options { up_arguments, ..Options::default() }).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_person_splits_a_shard_finds_a_record_and_sees_leaders_move() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults", "--durability", "quorum-memory"]);
    let (cluster, mut page) = tokio::try_join!(cluster, Browser::start())?;
    walk(&cluster, &mut page).await.with_context(|| cluster.last_words())
}

async fn walk(cluster: &Cluster, page: &mut Browser) -> anyhow::Result<()> {
    for zone in ZONES {
        page.open(&format!("http://{}/console", cluster.kinesis(zone)?)).await?;
        page.sees("#served", zone).await?;
        page.sees("#condition", "No streams yet").await?;
    }
    let weak = page.value(include_str!("console/contrast.js")).await?;
    ensure!(weak == json!([]), "too little contrast: {weak}");
    reshard(page).await?;
    records(page).await?;
    // The three closed shards fall dormant.
    visit(page, "cluster").await?;
    page.sees("#condition", "All 5 groups have a leader").await?;
    faults(cluster, page).await?;
    wipe(cluster, page).await?;
    visit(page, "cluster").await?;
    page.sees("#condition", "All 5 groups have a leader").await?;
    consumers(cluster, page).await?;
    queues(cluster, page).await.context("queues")?;
    ensure!(page.errors.is_empty(), "the browser's log: {:#?}", page.errors);
    Ok(())
}

async fn visit(page: &mut Browser, view: &str) -> anyhow::Result<()> {
    page.click(&format!("nav [href^='#{view}']")).await?;
    page.wait(&format!("nav [href^='#{view}']"), "it.ariaCurrent == 'page'").await?;
    page.sees("#durability", "reduced to quorum-memory").await
}

async fn reshard(page: &mut Browser) -> anyhow::Result<()> {
    visit(page, "stream").await?;
    page.click("#create button").await?;
    page.sees("#shape", "has 4 open shards").await?;
    page.sees("#split", "tristream stream split playground 0").await?;
    page.confirm("#split button").await?;
    page.sees("#shape", "has 5 open shards").await?;
    page.sees("#shard-words", "created from 0").await?;
    // The keyboard leads to the other child, whose neighbour has the lower keys.
    page.wait("#map", "it.dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowDown' }))")
        .await?;
    page.sees("#shard", "Shard 5").await?;
    page.wait("#merge select", "it.value = 4, true").await?;
    page.confirm("#merge button").await?;
    page.sees("#shard-words", "created from 4 and 5").await
}

async fn records(page: &mut Browser) -> anyhow::Result<()> {
    visit(page, "records").await?;
    page.write("#put [name=key]", KEY).await?;
    page.write("#put [name=data]", DATA).await?;
    page.click("#put button").await?;
    page.sees("#record", ", term ").await?;
    let number = page.value(r"/\d{56}/.exec(document.body.textContent)[0]").await?;
    let number = number.as_str().context("no sequence number")?;
    for (text, meaning) in
        [(KEY, "with the key"), (number, "sequence number"), ("1h", "oldest first")]
    {
        page.write("#search input", text).await?;
        page.click("#search button").await?;
        page.sees("#meaning", meaning).await?;
        page.sees("#rows", DATA).await?;
        page.sees("#rows", &KEY.replace('\u{202e}', r"\u202e")).await?;
    }
    let made = page.value("document.querySelectorAll('main :is(img, script)').length").await?;
    ensure!(made == 0, "a user's text became elements");
    Ok(())
}

async fn queues(cluster: &Cluster, page: &mut Browser) -> anyhow::Result<()> {
    visit(page, "queues").await?;
    page.sees("#queue-words", "no queues yet").await?;
    let queue = queues::create(cluster).await?;
    queues::fail_one(&cluster.kinesis(ZONES[0])?, &queue).await?;
    page.sees("#queue-rows .trouble", "1").await?;
    page.sees("#queue-command", "tristream queue receive --dead tasks").await?;
    Ok(())
}

async fn consumers(cluster: &Cluster, page: &mut Browser) -> anyhow::Result<()> {
    visit(page, "consumers").await?;
    page.sees("#lag-words", "no consumer groups yet").await?;
    let address = cluster.kinesis(ZONES[0])?;
    leases::create(&address).await?;
    leases::put_lease(&address, "shardId-000000000001", "TRIM_HORIZON", DATA).await?;
    page.sees("#lag-words", "leases is ").await?;
    page.sees("#lag-shards", DATA).await?;
    page.sees("#lag-command", "tristream group show leases --stream playground").await?;
    let other = "000000000000:zoo:1:shardId-000000000000";
    leases::put_lease(&address, other, KEY, "second").await?;
    page.sees("#lag-words", "2 consumer groups").await?;
    page.sees("#lag-note", "no leases of an existing stream").await?;
    page.click("#lag-groups tr:last-child td:nth-child(3)").await?;
    page.sees("#lag-note", "playground keeps records for 24").await?;
    let made = page.value("document.querySelectorAll('main :is(img, script)').length").await?;
    ensure!(made == 0, "a user's text became elements");
    Ok(())
}

async fn faults(cluster: &Cluster, page: &mut Browser) -> anyhow::Result<()> {
    visit(page, "faults").await?;
    page.wait("[name=seconds]", "it.value = 600, true").await?;
    page.wait(".lane.b p b", "it.textContent > 0").await?;
    for (fault, told) in [("kill", "az-b is dead"), ("partition", "az-b: no message")] {
        page.click(&format!("[value={fault}]")).await?;
        page.sees("#impose", &format!("tristream fault {fault} --az az-b --for 600s")).await?;
        page.click("#impose button").await?;
        page.sees("#imposed", told).await?;
        page.sees("#fault-words", "has not responded for").await?;
        page.sees("#fault-words", "puts continue with two copies").await?;
        page.sees("#fault-words", "All 5 groups have a leader").await?;
        page.sees(".lane.b", "az-b leads 0").await?;
        ensure!(cluster.is_running("az-b") == (fault != "kill"));
        page.click("#heal button").await?;
        page.sees("#fault-words", "No faults are active").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_fault_buttons_work_without_up() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults", "--stream=s:1"]);
    let (mut cluster, mut page) = tokio::try_join!(cluster, Browser::start())?;
    cluster.stop().await?;
    ZONES.into_iter().try_for_each(|zone| cluster.restart(zone))?;
    for zone in ZONES {
        cluster.wait_ready(zone).await?;
    }

    page.open(&format!("http://{}/console/#faults", cluster.kinesis("az-a")?)).await?;
    page.wait("[name=seconds]", "it.value = 600, true").await?;
    for (choice, command, told) in [
        ("disk", "slow-disk --az az-b --for 600s --by 100ms", "az-b: disk syncs take 100 ms"),
        ("calls", "throttle --stream s --for 600s --share 5%", "az-c: 5 % of calls to s"),
        ("more", "narrow-link --az az-b --for 600s --kbits 2000", "az-c is 2000 kbit/s"),
        ("pause", "pause --az az-b --for 600s", "az-b is paused"),
    ] {
        page.click(&format!("[value={choice}]")).await?;
        page.sees("#impose", &format!("tristream fault {command}")).await?;
        page.click("#impose button").await?;
        page.sees("#imposed", told).await?;
    }

    ensure!(cluster.is_paused("az-b"));
    page.click("#heal button").await?;
    page.sees("#imposed-title", "No active faults").await?;
    ensure!(!cluster.is_paused("az-b") && page.errors.is_empty(), "{:?}", page.errors);

    page.click("[value=power_loss]").await?;
    page.sees("#impose", "tristream fault power-loss --az az-b --for 600s").await?;
    page.click("#impose button").await?;
    // The node restarts with `exec`, so its process ID outlives the fault.
    let is_down = async || Ok(cluster.last_words().contains("this node stays down").then_some(()));
    admin::wait("az-b to go down", LIMIT, is_down).await?;
    ensure!(tokio::net::TcpStream::connect(cluster.peer("az-b")?).await.is_err());
    page.sees("#imposed", "az-b").await?;

    page.click("#heal button").await?;
    cluster.wait_ready("az-b").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_file_that_fails_to_load_is_reported_and_retried() -> anyhow::Result<()> {
    let (cluster, mut page) = tokio::try_join!(start(&[]), Browser::start())?;
    for file in ["*.js", "*/words.js", "*/views.css"] {
        page.open("about:blank").await?;
        page.block(&[file]).await?;
        page.open(&format!("http://{}/console/#queues", cluster.kinesis("az-a")?)).await?;
        page.sees("#unloaded", "Retrying").await?;
        page.block(&[]).await?;
        page.wait("header", "it.querySelector('#unloaded').hidden").await?;
        page.sees("#queue-words", "no queues yet").await?;
    }
    Ok(())
}

/// The page comes from az-c, and the form is set to az-b.
async fn wipe(cluster: &Cluster, page: &mut Browser) -> anyhow::Result<()> {
    let run = async |line: &str| command::stdout(&mut cluster.tristream(line), LIMIT).await;
    // At the lowest rate, these records keep one group from moving for a while.
    let lines = cluster.data_dir().join("lines");
    std::fs::write(&lines, ("x".repeat(500_000) + "\n").repeat(60))?;
    run(&format!("put playground --key one --file {}", lines.display())).await?;
    run("moves --rate 1MiB --wait").await?;
    page.click("[value=wipe]").await?;
    page.sees("#impose", "tristream fault wipe az-b").await?;
    page.confirm("#impose button").await?;
    page.sees("#fault-words", "The new node in az-b has").await?;
    page.sees("#fault-words", "MiB left, about").await?;
    page.sees(".lane.b", " of 8 groups").await?;
    run("moves --rate none").await?;
    page.sees("#fault-words", "No faults are active").await?;
    run("drain az-b").await?;
    page.sees(".lane.b", "drained for").await
}
