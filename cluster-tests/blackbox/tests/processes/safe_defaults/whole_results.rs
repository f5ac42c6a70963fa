//! A command that ends has its whole result, or fails.

use anyhow::ensure;
use serde_json::json;
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::secured;

use super::{refusal, run, start};

#[tokio::test]
async fn a_lone_node_that_is_behind_gives_results_only_on_request() -> anyhow::Result<()> {
    let mut cluster = start("--stream s:1").await?;
    run(&cluster, "put s early").await?;
    let address = cluster.kinesis("az-c")?;
    admin::wait_caught_up(&address, "az-c", PATIENCE).await?;

    cluster.terminate("az-c").await?;
    run(&cluster, "put s late").await?;
    run(&cluster, "stream create newer --shards 1").await?;
    cluster.kill("az-a").await?;
    cluster.kill("az-b").await?;
    cluster.restart("az-c")?;
    cluster.wait_serving("az-c").await?;

    let tail = "tail s --from trim-horizon --no-follow";
    let knows_early = async || {
        let known = run(&cluster, &format!("{tail} --allow-stale")).await?;
        Ok((known.contains("early") && !known.contains("late")).then_some(()))
    };
    let (tail_said, list_said) =
        tokio::try_join!(refusal(&cluster, tail), refusal(&cluster, "stream list"))?;
    admin::wait("the record of the lone node", PATIENCE, knows_early).await?;
    ensure!(tail_said.contains("--allow-stale"), "{tail_said}");
    ensure!(list_said.contains("--allow-stale"), "{list_said}");
    ensure!(!run(&cluster, "stream list --allow-stale").await?.contains("newer"));

    let listed =
        secured::call(&cluster, "az-c", "kinesis", "Kinesis_20131202.ListStreams", &json!({}))
            .await;
    ensure!(listed.as_ref().is_err_and(|it| it.to_string().contains("returns 503")), "{listed:?}");
    Ok(())
}

#[tokio::test]
async fn a_group_that_has_missed_expired_records_fails_once() -> anyhow::Result<()> {
    let cluster = start("--stream s:1 --retention-override 8s").await?;
    let tail = "tail s --group g --from trim-horizon --no-follow";
    run(&cluster, "put s read").await?;
    ensure!(run(&cluster, tail).await?.contains("read"));

    run(&cluster, "put s missed").await?;
    admin::wait("the expiry", PATIENCE, async || {
        let retained = run(&cluster, "tail s --from trim-horizon --no-follow").await?;
        Ok(retained.is_empty().then_some(()))
    })
    .await?;

    let said = refusal(&cluster, tail).await?;
    ensure!(said.contains("incomplete"), "{said}");
    assert_eq!(run(&cluster, tail).await?, "");

    run(&cluster, "put s later").await?;
    ensure!(run(&cluster, tail).await?.contains("later"));
    Ok(())
}
