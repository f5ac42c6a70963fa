//! `tristream stream policy`: shows, sets and deletes the resource policy of a stream or of one of its consumers.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_client::Client;
use tristream_proto::domain::StreamName;

use super::api::{Stream, text};
use crate::screen;

/// Far more than a node accepts. It only keeps a wrong file out of memory.
const FILE_BYTES_MAX: u64 = 1 << 20;

const HELP: &str = "\
The policy is printed as JSON, and as {} if there is none. Nodes store policies but do not enforce
them.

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
    let read = |path: &Path| read(path).with_context(|| format!("cannot read {}", path.display()));
    let policy = args.set.as_deref().map(read).transpose()?;
    let stream = Stream::find(client, &args.name).await?;
    let (api, arn) = (&stream.api, stream.arn(args.consumer.as_deref()).await?);
    if let Some(policy) = policy {
        api.call("PutResourcePolicy", json!({ "ResourceARN": arn, "Policy": policy })).await?;
        screen::say("tristream: the policy is saved, but not enforced");
    }
    if args.delete {
        api.call("DeleteResourcePolicy", json!({ "ResourceARN": arn })).await?;
    }
    let output = api.call("GetResourcePolicy", json!({ "ResourceARN": arn })).await?;
    Ok(screen::line(text(&output["Policy"]).trim_end())?)
}

fn read(path: &Path) -> anyhow::Result<String> {
    let input: Box<dyn Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let policy = io::read_to_string(input.take(FILE_BYTES_MAX + 1))?;
    ensure!(policy.len() as u64 <= FILE_BYTES_MAX, "it is too large to be a policy");
    Ok(policy.trim_start_matches('\u{feff}').to_owned())
}
