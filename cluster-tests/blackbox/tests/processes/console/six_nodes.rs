//! The Logs and Faults views of a cluster with two nodes in each zone.

use anyhow::ensure;
use tristream_blackbox::clusters::ports;
use tristream_blackbox::clusters::processes::{Cluster, Options};

use super::Browser;
use super::endpoint::load;
use super::logs::{check_no_errors, node_with, press, run};

const ROWS: &str = "[...document.querySelectorAll('[data-node]')].map(row => row.dataset.node)";

async fn rows(page: &mut Browser) -> anyhow::Result<Vec<String>> {
    Ok(serde_json::from_value(page.value(ROWS).await?)?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_buttons_reach_the_nodes_that_hold_the_shard() -> anyhow::Result<()> {
    let first = ports::free(13, None)?;
    let flags = format!("--nodes 6 --enable-faults --no-worker --endpoint-port {}", first + 12);
    let up_arguments = flags.split(' ').map(str::to_owned).collect();
    let options = Options { ports: Some((first, first + 6)), up_arguments, ..Options::default() };
    let (cluster, mut page) = tokio::try_join!(Cluster::start(options), Browser::start())?;
    let url = format!("http://127.0.0.1:{}", first + 12);
    run(&cluster, "stream create s --shards 1 --wait").await?;

    load(&mut page, &url, "logs").await?;
    let leader = node_with(&mut page, "b.role").await?;
    let first_rows = rows(&mut page).await?;
    assert_eq!(first_rows.len(), 3);
    page.click("[data-action=isolate]").await?;
    page.sees(&format!("[data-node={leader}] .diverged"), "put A").await?;
    press(&mut page, &leader, "heal").await?;
    page.sees("#log-events", &format!("{leader} discarded")).await?;

    // The children are on other nodes too, whose rows come last.
    page.confirm("[data-action=split]").await?;
    page.sees("#log-step", "A reader must finish").await?;
    page.wait("[data-action=split]", "!it.ariaBusy").await?;
    let all_rows = rows(&mut page).await?;
    ensure!(all_rows.len() > 3, "{all_rows:?}");
    ensure!(all_rows.starts_with(&first_rows), "{first_rows:?} became {all_rows:?}");
    assert_eq!(page.text("#log-error").await?, "");

    // The picture has the first node of each zone, and the Cluster view leads to the others.
    load(&mut page, &url, "cluster").await?;
    page.click("#node-faults [href*='az-b-2']").await?;
    page.sees("#target", "az-b-2").await?;
    page.click("[value=pause]").await?;
    page.click("#impose button").await?;
    page.sees("#imposed", "az-b-2 is paused for another").await?;
    ensure!(run(&cluster, "put s alive").await?.contains("shardId"));
    page.select("#heal select", "az-b-2").await?;
    page.click("#heal button").await?;
    page.wait("#faults-on", "!it.querySelector('#imposed').textContent.includes('paused')").await?;
    check_no_errors(&mut page)
}
