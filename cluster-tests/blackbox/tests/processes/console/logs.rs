//! The view of a shard's logs, as a student uses it through the endpoint of all nodes.

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_blackbox::clusters::processes::{Cluster, ZONES};
use tristream_blackbox::clusters::{admin, ports, secured};
use tristream_blackbox::command;

use super::{Browser, LIMIT, start};

pub(super) const EVENTS: &str = "#log-events";

/// Opens the view of a new cluster.
pub(super) async fn open_view(flags: &[&str]) -> anyhow::Result<(Cluster, Browser)> {
    let port = ports::free(1, None)?.to_string();
    let flags = [&["--enable-faults", "--no-worker", "--endpoint-port", &port], flags].concat();
    let (cluster, mut page) = tokio::try_join!(start(&flags), Browser::start())?;
    let link = run(&cluster, &format!("console --public-url http://127.0.0.1:{port}")).await?;
    page.open(link.trim()).await?;
    page.sees("#served", "az-").await?;
    page.click("nav [href^='#logs']").await?;
    Ok((cluster, page))
}

/// Opens the view, creates a stream there, and puts one record.
pub(super) async fn open(flags: &[&str]) -> anyhow::Result<(Cluster, Browser)> {
    let (cluster, mut page) = open_view(flags).await?;
    page.write("#create [name=shards]", "1").await?;
    page.click("#create button").await?;
    page.sees("#log-words", "has committed").await?;
    page.click("[data-action=put]").await?;
    sees_put(&mut page, 1, "acknowledged", "committed, 3 disks").await?;
    Ok((cluster, page))
}

pub(super) async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let mut command = cluster.tristream(line);
    command.envs(secured::secrets_dir(cluster).map(|it| ("TRISTREAM_SECRETS", it)));
    command::stdout(&mut command, LIMIT).await
}

async fn sees_put(page: &mut Browser, put: u32, told: &str, record: &str) -> anyhow::Result<()> {
    page.sees(&format!("#log-puts tr:nth-last-child({put})"), &format!("{told}{record}")).await
}

pub(super) async fn node_with(page: &mut Browser, selector: &str) -> anyhow::Result<String> {
    page.wait(&format!("[data-node]:has({selector})"), "window.found = it.dataset.node, true")
        .await?;
    Ok(page.value("found").await?.as_str().context("no node")?.to_owned())
}

pub(super) async fn press(page: &mut Browser, node: &str, action: &str) -> anyhow::Result<()> {
    page.click(&format!("[data-node={node}] [data-action={action}]")).await
}

pub(super) fn check_no_errors(page: &mut Browser) -> anyhow::Result<()> {
    // The endpoint closes connections, so failed requests are expected.
    page.errors.retain(|error| !error.contains(r#""source":"network""#));
    ensure!(page.errors.is_empty(), "the browser's log: {:#?}", page.errors);
    Ok(())
}

/// Cuts off the leader, and sees its tail diverge and be discarded, which ends in `verdict`.
async fn cut_off_leader(
    cluster: &Cluster,
    page: &mut Browser,
    verdict: &str,
) -> anyhow::Result<()> {
    page.click("[data-action=isolate]").await?;
    page.wait("#log-rows", "it.querySelectorAll('.diverged').length == 2").await?;
    let old = node_with(page, ".diverged").await?;
    let row = format!("[data-node={old}]");
    page.sees(&format!("{row} .diverged"), "put B").await?;
    page.sees(EVENTS, "was elected leader").await?;
    page.click("[data-action=put]").await?;
    sees_put(page, 4, "acknowledged", "committed, 2 disks").await?;

    page.click("#log-actions [data-action=heal]").await?;
    let sentence = format!(r"/{old} discarded entries \d+ and \d+; {verdict}\./");
    page.wait(EVENTS, &format!("{sentence}.test(it.textContent)")).await?;
    page.sees(&format!("{row} del"), "put B").await?;
    sees_put(page, 4, "acknowledged", "committed, 3 disks").await?;
    page.wait(&row, "!it.querySelector('.diverged')").await?;
    let stored = run(cluster, "tail playground --from trim-horizon --no-follow").await?;
    let is_stored = [1, 2, 3, 4].map(|put| stored.contains(&json!({ "put": put }).to_string()));
    ensure!(is_stored == [true, false, false, true], "{stored}");

    page.wait("#log-back", "it.click(), !!document.querySelector('#log-rows .diverged')").await?;
    page.sees("#log-moment", "Paused").await?;
    page.click("#log-pause").await?;
    page.wait(&row, "!it.querySelector('.diverged')").await?;
    check_no_errors(page)?;
    // The outcomes must then come from the nodes.
    page.value("document.body.hidden = true, location.reload()").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn by_default_no_discarded_entry_was_acknowledged() -> anyhow::Result<()> {
    for flags in [&[][..], &["--secure"]] {
        let (cluster, mut page) = open(flags).await?;
        cut_off_leader(&cluster, &mut page, "none was acknowledged").await?;
        for put in [2, 3] {
            let row = format!("#log-puts tr:nth-last-child({put})");
            page.wait(&row, "/(unknown|refused)not stored/.test(it.textContent)").await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn secured_nodes_serve_each_other_although_their_clocks_are_far_apart() -> anyhow::Result<()>
{
    let (cluster, mut page) = open(&["--secure"]).await?;
    run(&cluster, "fault clock-jump --az az-a --by 3m --for 10m").await?;
    run(&cluster, "fault clock-jump --az az-b --by=-3m --for 10m").await?;
    run(&cluster, "fault kill --az az-c").await?;

    // Whichever of the two serves the page must now ask the other.
    for node in ["az-a", "az-b"] {
        press(&mut page, node, "slow").await?;
        page.sees(&format!("[data-node={node}] .who"), "clock jump, slow disk").await?;
    }
    page.click("[data-action=put]").await?;
    sees_put(&mut page, 2, "acknowledged", "committed, 2 disks").await?;

    page.click("#log-actions [data-action=heal]").await?;
    sees_put(&mut page, 2, "acknowledged", "committed, 3 disks").await?;
    page.wait("#log-rows", "!it.textContent.includes('clock jump')").await?;
    assert_eq!(page.text("#log-error").await?, "");
    check_no_errors(&mut page)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn at_leader_memory_the_page_names_the_lost_puts() -> anyhow::Result<()> {
    let (cluster, mut page) = open(&["--durability", "leader-memory"]).await?;
    cut_off_leader(&cluster, &mut page, "puts B and C were acknowledged and are lost").await?;
    page.sees("#log-words", "Puts B and C were acknowledged and are lost").await?;
    sees_put(&mut page, 2, "acknowledged", "lost").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_put_does_not_wait_for_the_previous_one() -> anyhow::Result<()> {
    let (_cluster, mut page) = open(&[]).await?;
    node_with(&mut page, "b.role").await?;
    for zone in ZONES {
        press(&mut page, zone, "slow").await?;
    }

    for _ in 0..3 {
        page.click("[data-action=put]").await?;
    }
    page.wait("#log-puts", "/nothing yet.*nothing yet/.test(it.textContent)").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_series_survives_one_follower_and_ends_with_the_view() -> anyhow::Result<()> {
    let (_cluster, mut page) = open(&[]).await?;
    let leader = node_with(&mut page, "b.role").await?;
    let followers: Vec<_> = ZONES.into_iter().filter(|zone| *zone != leader).collect();
    let row = format!("[data-node={}]", followers[0]);
    page.click("#log-series").await?;
    press(&mut page, followers[0], "slow").await?;
    page.sees(&format!("{row} .unsynced"), "put").await?;
    press(&mut page, followers[0], "kill").await?;
    page.sees(&row, "dead for another").await?;
    page.sees(&row, "put ").await?;
    page.sees("#log-puts tr", "acknowledgedcommitted, 2 disks").await?;
    press(&mut page, followers[1], "cut").await?;
    page.sees("#log-puts tr", "refusednot stored").await?;
    for follower in followers {
        press(&mut page, follower, "heal").await?;
    }
    page.sees("#log-puts tr", "acknowledgedcommitted, 3 disks").await?;

    page.click("nav [href^='#queues']").await?;
    page.value("window.asked = [], (send => fetch = (to, how) => (asked.push(to), send(to, how)))(fetch), 0").await?;
    page.wait("body", "asked.length > 8 && asked.slice(-8).every(to => /cluster|queues/.test(to))")
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn rare_histories_are_told_truly() -> anyhow::Result<()> {
    let (cluster, mut page) = tokio::try_join!(start(&["--no-worker"]), Browser::start())?;
    page.open(&format!("http://{}/console/", cluster.kinesis("az-a")?)).await?;
    page.sees("#served", "az-a").await?;
    let wrong = page.value(include_str!("histories.js")).await?;
    ensure!(wrong == json!([]), "{wrong:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_votes_show_why_the_shorter_log_did_not_win() -> anyhow::Result<()> {
    let (cluster, mut page) = open(&[]).await?;
    page.click("[data-action=elect]").await?;
    page.wait(".isolated", "window.laggard = it.dataset.node, true").await?;
    let laggard = page.value("laggard").await?.as_str().context("no node")?.to_owned();
    page.sees("#log-votes", "could not have had the vote").await?;

    let status = admin::view(&cluster.kinesis(&laggard)?).await?;
    let winner = status.leader("playground", "shardId-000000000000").context("no leader")?;
    assert_ne!(winner, laggard);
    page.sees("#log-votes", &format!("{winner} stood and won")).await?;
    let vote = format!(r"/{laggard}voted for {winner}entry \d+ of term \d+, behind {winner}/");
    page.wait("#log-votes", &format!("{vote}.test(it.textContent)")).await?;
    page.sees("#log-votes", "reported no vote").await?;

    // The old leader's request to take over arrives only now.
    page.click("#log-actions [data-action=heal]").await?;
    page.sees(EVENTS, "has caught up").await?;
    let votes = page.text("#log-votes").await?;
    ensure!(!votes.contains(&format!("{winner} stood and won, at the request")), "{votes}");
    check_no_errors(&mut page)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn two_disks_commit_nothing_until_the_leader_knows() -> anyhow::Result<()> {
    let (cluster, mut page) = open(&[]).await?;
    let leader = node_with(&mut page, "b.role").await?;
    let followers: Vec<_> = ZONES.into_iter().filter(|zone| *zone != leader).collect();
    let slow = followers[0];
    press(&mut page, followers[1], "cut").await?;
    page.sees(".cut:not(:empty)", &format!("{} is cut off", followers[1])).await?;

    // The cut comes between the arrival of the entry and the end of its sync.
    run(&cluster, &format!("fault slow-disk --az {slow} --by 4s --for 5m")).await?;
    page.click("[data-action=put]").await?;
    page.sees(&format!("[data-node={slow}] .unsynced"), "put B").await?;
    press(&mut page, slow, "cut").await?;
    page.sees("#log-puts tr", "on 2 of 3 disks, but no leader has counted them").await?;
    page.sees("#log-unheard", &format!("{leader} has no confirmation from {slow}")).await?;

    page.click("#log-actions [data-action=heal]").await?;
    page.sees("#log-puts tr", "committed, 3 disks").await
}
