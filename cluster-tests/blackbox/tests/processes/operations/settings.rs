//! The operations on settings, tags, consumers, policies and accounts, each at another node than
//! the one before.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_sdk_kinesis::Client;
use aws_sdk_kinesis::error::{ProvideErrorMetadata, SdkError};
use aws_sdk_kinesis::primitives::Blob;
use aws_sdk_kinesis::types::{
    EncryptionType, MetricsName, MinimumThroughputBillingCommitmentInput,
    MinimumThroughputBillingCommitmentInputStatus, MinimumThroughputBillingCommitmentOutputStatus,
    RecordDistributionStrategy, StreamDescriptionSummary, StreamMode, StreamModeDetails,
};
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin;

const STREAM: &str = "settings";
const ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/settings";
const LIMIT: Duration = Duration::from_secs(30);

/// Calls each of them once or twice.
pub(super) async fn answer_as_aws_does(clients: &[Client]) -> anyhow::Result<()> {
    sdk::create_stream(&clients[0], STREAM, 1).await?;
    let [a, b, c] = clients else { anyhow::bail!("a client for each node") };
    tags(a, b).await.context("tags")?;
    consumers(b, c).await.context("consumers")?;
    consumer_arns(a, b).await.context("ARNs of consumers")?;
    policies(c, a).await.context("policies")?;
    retention_and_sizes(a, b).await.context("retention and sizes")?;
    monitoring_and_encryption(b, c).await.context("monitoring and encryption")?;
    on_demand(c, a).await.context("settings of streams on demand")?;
    sdk::delete_stream(a, STREAM).await
}

async fn summary(client: &Client) -> anyhow::Result<StreamDescriptionSummary> {
    let summary = client.describe_stream_summary().stream_name(STREAM).send().await?;
    summary.stream_description_summary().cloned().context("no summary")
}

async fn tags(one: &Client, other: &Client) -> anyhow::Result<()> {
    one.add_tags_to_stream().stream_name(STREAM).tags("team", "otter").send().await?;
    other.tag_resource().resource_arn(ARN).tags("cost", "7").send().await?;
    let listed = one.list_tags_for_stream().stream_name(STREAM).send().await?;
    let listed: Vec<_> = listed.tags().iter().map(|tag| (tag.key(), tag.value())).collect();
    ensure!(listed == [("cost", Some("7")), ("team", Some("otter"))], "{listed:?}");
    other.remove_tags_from_stream().stream_name(STREAM).tag_keys("team").send().await?;
    one.untag_resource().resource_arn(ARN).tag_keys("cost").send().await?;
    let listed = other.list_tags_for_resource().resource_arn(ARN).send().await?;
    ensure!(listed.tags().is_empty(), "{listed:?}");
    Ok(())
}

async fn consumers(one: &Client, other: &Client) -> anyhow::Result<()> {
    let made = one.register_stream_consumer().stream_arn(ARN).consumer_name("reader");
    let made = made.send().await?;
    let arn = made.consumer().context("no consumer")?.consumer_arn().to_owned();
    ensure!(arn.starts_with(&format!("{ARN}/consumer/reader:")), "{arn}");
    let described = other.describe_stream_consumer().consumer_arn(&arn).send().await?;
    let described = described.consumer_description().context("no description")?;
    ensure!(described.consumer_name() == "reader" && described.stream_arn() == ARN);
    let listed = one.list_stream_consumers().stream_arn(ARN).send().await?;
    ensure!(listed.consumers().len() == 1 && summary(other).await?.consumer_count() == Some(1));
    let gone = other.deregister_stream_consumer().stream_arn(ARN).consumer_name("reader");
    gone.send().await?;
    let listed = one.list_stream_consumers().stream_arn(ARN).send().await?;
    ensure!(listed.consumers().is_empty(), "{listed:?}");
    Ok(())
}

/// A name that is registered again at once has another ARN, whether its consumer or its stream was
/// removed.
async fn consumer_arns(one: &Client, other: &Client) -> anyhow::Result<()> {
    let name = format!("{STREAM}-again");
    let stream = format!("{ARN}-again");
    let mut arns = BTreeSet::new();
    let mut register = async |client: &Client| {
        let made = client.register_stream_consumer().stream_arn(&stream).consumer_name("again");
        let arn = made.send().await?.consumer().context("no consumer")?.consumer_arn().to_owned();
        ensure!(arns.insert(arn.clone()), "two consumers had the ARN {arn}");
        Ok(arn)
    };
    for client in [one, other] {
        sdk::create_stream(client, &name, 1).await?;
        let arn = register(one).await?;
        client.deregister_stream_consumer().consumer_arn(arn).send().await?;
        register(other).await?;
        client.delete_stream().stream_name(&name).enforce_consumer_deletion(true).send().await?;
        admin::wait("the stream to be gone", LIMIT, async || {
            let streams = client.list_streams().send().await?;
            Ok((!streams.stream_names().contains(&name)).then_some(()))
        })
        .await?;
    }
    Ok(())
}

async fn policies(one: &Client, other: &Client) -> anyhow::Result<()> {
    let policy = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*","Action":"kinesis:PutRecord","Resource":"*"}]}"#;
    one.put_resource_policy().resource_arn(ARN).policy(policy).send().await?;
    let kept = other.get_resource_policy().resource_arn(ARN).send().await?;
    ensure!(kept.policy() == policy, "{kept:?}");
    one.delete_resource_policy().resource_arn(ARN).send().await?;
    Ok(())
}

async fn retention_and_sizes(one: &Client, other: &Client) -> anyhow::Result<()> {
    let longer = one.increase_stream_retention_period().stream_name(STREAM);
    longer.retention_period_hours(48).send().await?;
    ensure!(summary(other).await?.retention_period_hours() == 48);
    let shorter = other.decrease_stream_retention_period().stream_name(STREAM);
    shorter.retention_period_hours(24).send().await?;
    ensure!(summary(one).await?.retention_period_hours() == 24);

    let data = || Blob::new(vec![7; 2 << 20]);
    let put = || other.put_record().stream_name(STREAM).partition_key("k").data(data());
    ensure!(put().send().await.is_err(), "1 MiB is the default");
    one.update_max_record_size().stream_arn(ARN).max_record_size_in_kib(4096).send().await?;
    put().send().await.context("a record of 2 MiB")?;
    ensure!(summary(other).await?.max_record_size_in_kib() == Some(4096));
    Ok(())
}

async fn monitoring_and_encryption(one: &Client, other: &Client) -> anyhow::Result<()> {
    let metric = MetricsName::IncomingBytes;
    let on = one.enable_enhanced_monitoring().stream_name(STREAM);
    let on = on.shard_level_metrics(metric.clone()).send().await?;
    ensure!(on.desired_shard_level_metrics() == [metric.clone()], "{on:?}");
    let off = other.disable_enhanced_monitoring().stream_name(STREAM);
    let off = off.shard_level_metrics(metric.clone()).send().await?;
    ensure!(off.current_shard_level_metrics() == [metric], "{off:?}");

    let key = "alias/aws/kinesis";
    let start = one.start_stream_encryption().stream_name(STREAM).key_id(key);
    start.encryption_type(EncryptionType::Kms).send().await?;
    // A put is answered by what its node knows, which may lag; a description catches up first.
    ensure!(summary(other).await?.encryption_type() == Some(&EncryptionType::Kms));
    let put = other.put_record().stream_name(STREAM).partition_key("k").data(Blob::new("x"));
    ensure!(put.send().await?.encryption_type() == Some(&EncryptionType::Kms));
    let stop = one.stop_stream_encryption().stream_name(STREAM).key_id(key);
    stop.encryption_type(EncryptionType::Kms).send().await?;
    ensure!(summary(other).await?.encryption_type() == Some(&EncryptionType::None));
    Ok(())
}

/// Repeats a call until the stream is ACTIVE.
async fn settled<T, E, F>(what: &str, mut call: impl FnMut() -> F) -> anyhow::Result<T>
where
    E: ProvideErrorMetadata + std::error::Error + Send + Sync + 'static,
    F: Future<Output = Result<T, SdkError<E>>>,
{
    admin::wait(what, LIMIT, || {
        let answer = call();
        async {
            match answer.await {
                Ok(answer) => Ok(Some(answer)),
                Err(error) if sdk::code(&error) == Some("ResourceInUseException") => Ok(None),
                Err(error) => Err(error.into()),
            }
        }
    })
    .await
}

async fn on_demand(one: &Client, other: &Client) -> anyhow::Result<()> {
    let limits = one.describe_limits().send().await?;
    ensure!(limits.shard_limit() == 10_000 && limits.on_demand_stream_count() == 0);
    let mode = StreamModeDetails::builder().stream_mode(StreamMode::OnDemand).build()?;
    one.update_stream_mode().stream_arn(ARN).stream_mode_details(mode).send().await?;
    // The stream grows to 4 shards now, and changes only while it is ACTIVE.
    settled("the stream to choose shards by itself", async || {
        let strategy = other.update_stream_record_distribution_strategy().stream_arn(ARN);
        strategy.record_distribution_strategy(RecordDistributionStrategy::Auto).send().await
    })
    .await?;
    let put = one.put_record().stream_name(STREAM).data(Blob::new("without a key"));
    put.send().await.context("a record without a key")?;

    let enabled = MinimumThroughputBillingCommitmentInputStatus::Enabled;
    let commitment = MinimumThroughputBillingCommitmentInput::builder().status(enabled).build()?;
    let update = other.update_account_settings();
    update.minimum_throughput_billing_commitment(commitment).send().await?;
    let settings = one.describe_account_settings().send().await?;
    let told = settings.minimum_throughput_billing_commitment().context("no commitment")?;
    ensure!(told.status() == &MinimumThroughputBillingCommitmentOutputStatus::Enabled);

    settled("the stream to be kept warm", async || {
        let warm = other.update_stream_warm_throughput().stream_name(STREAM);
        warm.warm_throughput_mibps(6).send().await
    })
    .await?;
    admin::wait("a shard for each MiB per second", LIMIT, async || {
        Ok((sdk::open_shards(one, STREAM).await? == Some(6)).then_some(()))
    })
    .await
}
