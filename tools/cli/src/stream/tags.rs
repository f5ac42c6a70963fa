//! `tristream stream tags`: shows and changes the tags of a stream or of one of its consumers.

use serde_json::{Map, Value, json};
use tristream_client::Client;
use tristream_proto::domain::StreamName;

use super::api::{Stream, items, text};
use crate::screen;

const HELP: &str = "\
Examples:
  tristream stream tags orders
  tristream stream tags orders team=billing --remove owner";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Name of the stream.
    name: StreamName,
    /// Tags to add or replace.
    #[arg(value_name = "KEY=VALUE", value_parser = pair)]
    tags: Vec<(String, String)>,
    /// Remove the tag with this key, before any are added. Can be repeated.
    #[arg(long, value_name = "KEY")]
    remove: Vec<String>,
    /// Use the tags of this consumer instead of the stream's.
    #[arg(long)]
    consumer: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let will_change = !args.tags.is_empty() || !args.remove.is_empty();
    let stream = Stream::find(client, &args.name, will_change).await?;
    let api = &stream.api;
    let arn = stream.arn(args.consumer.as_deref()).await?;
    if !args.remove.is_empty() {
        api.call("UntagResource", json!({ "ResourceARN": arn, "TagKeys": args.remove })).await?;
    }
    if !args.tags.is_empty() {
        api.call("TagResource", json!({ "ResourceARN": arn, "Tags": object(args.tags) })).await?;
    }
    let output = api.call("ListTagsForResource", json!({ "ResourceARN": arn })).await?;
    let tag =
        |tag: &Value| (text(&tag["Key"]), tag["Value"].as_str().unwrap_or_default().to_owned());
    let tags: Vec<_> = items(&output["Tags"]).iter().map(tag).collect();
    if args.json {
        return Ok(screen::line(json!({ "tags": object(tags) }).to_string())?);
    }
    if tags.is_empty() {
        screen::say("no tags: add some as KEY=VALUE");
    }
    for (key, value) in tags {
        screen::line(screen::harmless(&format!("{key}={value}")))?;
    }
    Ok(())
}

/// Parses `KEY=VALUE`. The value may be empty, and may contain `=`.
pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or("expected KEY=VALUE, such as team=billing")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) fn object(tags: Vec<(String, String)>) -> Map<String, Value> {
    tags.into_iter().map(|(key, value)| (key, value.into())).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_tag_is_split_at_its_first_equals_sign(key in "[^=]{1,9}", value in "[=a ]{0,4}|\\PC*") {
            let without_key = format!("={value}");
            prop_assert!(pair(&key).is_err());
            prop_assert!(pair(&without_key).is_err());
            prop_assert_eq!(pair(&format!("{key}={value}")), Ok((key, value)));
        }
    }
}
