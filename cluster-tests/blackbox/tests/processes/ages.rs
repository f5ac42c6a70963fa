//! The age of a record counts from the cluster's time, whatever the clock of the command shows.

use std::time::Duration;

use anyhow::ensure;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;

const LIMIT: Duration = Duration::from_secs(60);
const LAST_MINUTE: &str = "tail orders --from 1m --no-follow --raw";

/// Keeps the first event, and never responds to it.
const HANDLER: &str = "curl -s --noproxy '*' -o event.json \
    $AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime/invocation/next; exec sleep 60";

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(cluster.tristream(line).current_dir(cluster.data_dir()), LIMIT).await
}

/// A cluster whose clocks are 200 s behind, with ten new records in `orders`.
async fn start_behind() -> anyhow::Result<Cluster> {
    let up_arguments = vec!["--enable-faults".to_owned(), "--no-worker".to_owned()];
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    for zone in ZONES {
        run(&cluster, &format!("fault clock-jump --az {zone} --by -200s --for 10m")).await?;
    }

    std::fs::write(cluster.data_dir().join("lines.txt"), "line\n".repeat(10))?;
    run(&cluster, "stream create orders --shards 1 --wait").await?;
    run(&cluster, "put orders --file lines.txt").await?;
    Ok(cluster)
}

async fn prints_all(cluster: &Cluster, line: &str) -> anyhow::Result<()> {
    let printed = run(cluster, line).await?;
    ensure!(printed == "line\n".repeat(10), "`{line}` printed {printed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_find_the_last_minute_by_the_clocks_of_the_nodes() -> anyhow::Result<()> {
    let mut cluster = start_behind().await?;
    prints_all(&cluster, LAST_MINUTE).await?;

    let as_member = format!("{LAST_MINUTE} --group mail");
    prints_all(&cluster, &as_member).await?;
    run(&cluster, "group seek mail --to 1m").await?;
    prints_all(&cluster, &as_member).await?;

    // One clock that differs changes nothing, although its node is asked first.
    run(&cluster, "fault heal --az az-a").await?;
    prints_all(&cluster, LAST_MINUTE).await?;

    for zone in ["az-a", "az-b"] {
        cluster.kill(zone).await?;
    }
    prints_all(&cluster, &format!("{LAST_MINUTE} --allow-stale")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_gets_records_that_are_old_only_by_its_own_clock() -> anyhow::Result<()> {
    let cluster = start_behind().await?;
    let line = "consume orders --group bills --from 1m --max-record-age 2m -- sh -c";
    let mut consume = cluster.tristream(line);
    consume.arg(HANDLER).current_dir(cluster.data_dir()).kill_on_drop(true);
    let _consume = consume.spawn()?;

    admin::wait("the handler to get every record", LIMIT, async || {
        let event = std::fs::read_to_string(cluster.data_dir().join("event.json"))?;
        Ok((event.matches("sequenceNumber").count() == 10).then_some(()))
    })
    .await
}
