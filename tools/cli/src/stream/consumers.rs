//! `tristream stream consumers`: lists, registers and deregisters the consumers of a stream
//! (enhanced fan-out).

use serde_json::{Value, json};
use tristream_client::Client;
use tristream_proto::domain::{StreamName, Timestamp};

use super::api::{Stream, items, text};
use crate::screen::{self, Colours};
use crate::text_table::{Align, Table};
use crate::when;

const HELP: &str = "\
Examples:
  tristream stream consumers orders --json
  tristream stream consumers orders --register billing";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Name of the stream.
    name: StreamName,
    /// Register a consumer. Can be repeated.
    #[arg(long, value_name = "CONSUMER")]
    register: Vec<String>,
    /// Deregister a consumer, which ends its subscriptions, before any are registered. Can be
    /// repeated.
    #[arg(long, value_name = "CONSUMER")]
    deregister: Vec<String>,
    /// Print JSON, with the consumers' ARNs.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let will_change = !args.register.is_empty() || !args.deregister.is_empty();
    let stream = Stream::find(client, &args.name, will_change).await?;
    let arn = stream.arn(None).await?;
    for (operation, names) in
        [("DeregisterStreamConsumer", args.deregister), ("RegisterStreamConsumer", args.register)]
    {
        for name in names {
            stream.api.call(operation, json!({ "StreamARN": arn, "ConsumerName": name })).await?;
        }
    }
    let mut consumers = Vec::new();
    let mut input = json!({ "StreamARN": arn });
    loop {
        let page = stream.api.call("ListStreamConsumers", input.clone()).await?;
        consumers.extend(items(&page["Consumers"]).iter().map(as_json));
        let Some(token) = page.get("NextToken") else { break };
        input["NextToken"] = token.clone();
    }
    if args.json {
        return Ok(screen::line(json!({ "consumers": consumers }).to_string())?);
    }
    if consumers.is_empty() {
        screen::say("no consumers: add one with --register CONSUMER");
        return Ok(());
    }
    let mut table = Table::new(&["CONSUMER", "STATUS", "CREATED"].map(|it| (it, Align::Left)), 0);
    for consumer in consumers {
        table.row(["name", "status", "created"].map(|key| text(&consumer[key])).to_vec());
    }
    super::print(&table, Colours::of_stdout())
}

fn as_json(consumer: &Value) -> Value {
    let seconds = consumer["ConsumerCreationTimestamp"].as_f64().unwrap_or_default();
    json!({
        "name": consumer["ConsumerName"],
        "arn": consumer["ConsumerARN"],
        "status": consumer["ConsumerStatus"],
        "created": when::show(Timestamp((seconds * 1e3).round() as u64)),
    })
}
