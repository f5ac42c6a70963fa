//! The console's record view in a browser, with an aggregated record of the Kinesis Producer
//! Library.

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_blackbox::clients::raw_http;

use super::browser::Browser;
use super::{LIMIT, start};

/// Written by the Python package aws-kinesis-agg 1.2.3: tea for alice, coffee for bob, cake for
/// alice, and `<img src=x>` for the key `<b>`.
const AGGREGATE: &str = "84mawgoFYWxpY2UKA2JvYgoDPGI+GgcIABoDdGVhGgoIARoGY29mZmVlGggIABoEY2FrZRoPCAIaCzxpbWcgc3JjPXg+/lSAELLGW0wih1HXofnPzw==";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn user_records_are_listed_opened_and_found() -> anyhow::Result<()> {
    let (cluster, mut page) = tokio::try_join!(start(&[]), Browser::start())?;
    let address = cluster.kinesis("az-a")?;
    let mut create = tokio::process::Command::new(cluster.binary());
    create.args([
        "stream",
        "create",
        "s",
        "--shards",
        "1",
        "--wait",
        "--endpoint",
        &cluster.peer("az-a")?,
    ]);
    tristream_blackbox::command::stdout(&mut create, LIMIT).await?;
    let record = json!({"StreamName": "s", "PartitionKey": "a", "Data": AGGREGATE});
    let put = raw_http::kinesis(&address, "PutRecord", &record, LIMIT).await?;
    ensure!(put.status == 200, "{put:?}");
    page.open(&format!("http://{address}/console/#records?stream=s")).await?;
    walk(&mut page).await.with_context(|| cluster.last_words())
}

async fn walk(page: &mut Browser) -> anyhow::Result<()> {
    page.sees("#rows", "KPL aggregate of 4 user records").await?;
    page.sees("#search", "tristream tail --unpack s").await?;
    page.click("#rows tr:nth-child(3)").await?;
    page.sees("#record", "coffee").await?;
    page.sees("#rows [aria-selected=true]", "#1 coffee").await?;
    // The list shows three user records, and a link leads to the others.
    page.click("#rows a").await?;
    page.sees("#rows", "#3 <img src=x>").await?;
    page.write("#search input", "alice").await?;
    page.click("#search button").await?;
    page.wait("#rows", "it.textContent.includes('#2 cake') && !it.textContent.includes('bob')")
        .await?;
    ensure!(page.errors.is_empty(), "the browser's log: {:#?}", page.errors);
    Ok(())
}
