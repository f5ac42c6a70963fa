//! `tristream stream account`: shows the limits of an account in a region, and changes its
//! throughput commitment.

use serde_json::json;
use tristream_client::Client;
use tristream_proto::domain::{is_account, is_region};

use super::api::Api;
use super::print_fields;

const HELP: &str = "\
Examples:
  tristream stream account --commitment on
  tristream stream account 123456789012/eu-west-1";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// The account and region. By default, the cluster's own.
    #[arg(value_name = "ACCOUNT/REGION", value_parser = scope)]
    scope: Option<(String, String)>,
    /// The minimum throughput commitment, which is free and unlocks warm throughput. As at AWS, it
    /// lasts for at least 24 hours.
    #[arg(long, value_parser = ["on", "off"])]
    commitment: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    const COMMITMENT: &str = "MinimumThroughputBillingCommitment";
    let scope = args.scope.as_ref().map(|(account, region)| (account.as_str(), region.as_str()));
    let api = Api::of(client).await?.within(scope);
    if let Some(switch) = args.commitment {
        let status = if switch == "on" { "ENABLED" } else { "DISABLED" };
        api.call("UpdateAccountSettings", json!({ COMMITMENT: { "Status": status } })).await?;
    }
    let settings = api.call("DescribeAccountSettings", json!({})).await?;
    let limits = api.call("DescribeLimits", json!({})).await?;
    let fields = [
        ("commitment", settings[COMMITMENT]["Status"].clone()),
        ("provisioned_shards", limits["OpenShardCount"].clone()),
        ("shard_limit", limits["ShardLimit"].clone()),
        ("on_demand_streams", limits["OnDemandStreamCount"].clone()),
        ("on_demand_stream_limit", limits["OnDemandStreamCountLimit"].clone()),
    ];
    print_fields(&fields, args.json)
}

fn scope(text: &str) -> Result<(String, String), String> {
    let scope =
        text.split_once('/').filter(|(account, region)| is_account(account) && is_region(region));
    let (account, region) = scope.ok_or("expected a form such as 123456789012/eu-west-1")?;
    Ok((account.to_owned(), region.to_owned()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tristream_proto::domain::StreamName;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_scope_is_valid_exactly_if_it_can_qualify_a_stream_name(text in "[0-9]{11,13}/?[a-z/ -]{0,3}") {
            let name = format!("{text}/orders").parse::<StreamName>().ok();
            let expected = name.as_ref().and_then(StreamName::scope);
            let expected = expected.map(|(account, region)| (account.to_owned(), region.to_owned()));
            prop_assert_eq!(scope(&text).ok(), expected);
        }
    }
}
