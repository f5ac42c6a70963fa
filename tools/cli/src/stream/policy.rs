//! `tristream stream policy`: shows, sets and deletes the resource policy of a stream or of one of
//! its consumers.

use std::path::PathBuf;

use serde_json::json;
use tristream_client::Client;
use tristream_proto::domain::StreamName;
use tristream_security::policy::{Kind, Policy};

use super::api::{Stream, text};
use crate::{screen, text_file};

const HELP: &str = "\
The policy is printed as JSON, and as {} if there is none. Only a secured cluster refuses calls
because of a policy; see `tristream secure`.

Example:
  tristream stream policy orders --set policy.json";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Name of the stream.
    name: StreamName,
    /// Replace the policy with the JSON in this file; `-` is standard input.
    #[arg(long, value_name = "FILE")]
    set: Option<PathBuf>,
    /// Delete the policy.
    #[arg(long, conflicts_with = "set")]
    delete: bool,
    /// Use the policy of this consumer instead of the stream's.
    #[arg(long)]
    consumer: Option<String>,
}

pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let policy = args.set.as_deref().map(text_file::read).transpose()?;
    let stream = Stream::find(client, &args.name, policy.is_some() || args.delete).await?;
    let api = &stream.api;
    let arn = stream.arn(args.consumer.as_deref()).await?;
    if let Some(policy) = policy {
        api.call("PutResourcePolicy", json!({ "ResourceARN": arn, "Policy": policy })).await?;
        crate::identity::policy::warn(&Policy::parse_or_deny(&policy, Kind::Resource));
        if client.access().is_none() {
            screen::say("tristream: the policy is saved, but not enforced on an open cluster");
        }
    }
    if args.delete {
        api.call("DeleteResourcePolicy", json!({ "ResourceARN": arn })).await?;
    }
    let output = api.call("GetResourcePolicy", json!({ "ResourceARN": arn })).await?;
    Ok(screen::line(text(&output["Policy"]).trim_end())?)
}
