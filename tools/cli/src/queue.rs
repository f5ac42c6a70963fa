//! `tristream queue`: lists queues with their counts, receives records, and restores dead letters.

mod records;

use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::Subcommand;
use serde_json::Value;
use tristream_client::{Client, Error};

use self::records::{Queue, Receive, Restore};
use crate::endpoints::{Endpoints, explain};
use crate::screen::{self, Colours, harmless};
use crate::stream::api::{Api, items, text};
use crate::stream::{print, print_fields};
use crate::text_table::Align::{Left, Right};
use crate::text_table::Table;

const HELP: &str = "\
Create a queue with CreateQueue in an AWS SDK. A queue of another account or region is named
ACCOUNT/REGION/NAME. Its plain name also works if no other queue has it, and so does its ARN.

Examples:
  tristream queue list
  tristream queue receive thumbnails --dead
  tristream queue restore thumbnails --all";

const FIELDS: &str = "name arn stream status visibility_seconds max_receive_count waiting in_flight dead expired full";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List all queues with their waiting, in-flight and dead records.
    #[command(after_help = "Example:\n  tristream queue list")]
    List,
    /// Show a queue's ARN, settings and counts.
    #[command(after_help = "Example:\n  tristream queue show thumbnails")]
    Show {
        /// Name or ARN of the queue.
        queue: String,
    },
    /// Receive and print records. Like any receive, this raises their receive counts.
    #[command(after_help = "Example:\n  tristream queue receive thumbnails --count 100 --ack")]
    Receive(Receive),
    /// Return dead letters to the queue, and reset their receive counts.
    #[command(after_help = "Example:\n  tristream queue restore thumbnails --all")]
    Restore(Restore),
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = args.endpoints.client()?;
    match execute(&client, args.command, args.json).await.map_err(anyhow::Error::downcast::<Error>)
    {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(Ok(error)) => Err(explain(error, &args.endpoints)),
        Err(Err(error)) => Err(error),
    }
}

async fn execute(client: &Client, command: Command, json: bool) -> anyhow::Result<()> {
    let api = Api::of(client).await?;
    let survey = api.page("/admin/v1/queues").await?;
    let queues = items(&survey["queues"]);
    if let Some(why) = survey["error"].as_str() {
        screen::say(format!("the records cannot be counted: {why} (see `tristream status`)"));
    }
    match command {
        Command::List if json => Ok(screen::line(survey.to_string())?),
        Command::List => list(queues),
        Command::Show { queue } => {
            let queue = find(queues, &queue)?;
            let fields: Vec<_> =
                FIELDS.split(' ').map(|name| (name, queue[name].clone())).collect();
            print_fields(&fields, json)
        }
        Command::Receive(args) => {
            Queue::new(api, find_to_change(queues, &args.queue)?).print(args, json).await
        }
        Command::Restore(args) => {
            Queue::new(api, find_to_change(queues, &args.queue)?).restore(args, json).await
        }
    }
}

fn list(queues: &[Value]) -> anyhow::Result<()> {
    if queues.is_empty() {
        screen::say("no queues yet: create one on an on-demand stream with CreateQueue");
        return Ok(());
    }
    let heads = [
        ("QUEUE (STREAM)", Left),
        ("STATUS", Left),
        ("WAITING", Right),
        ("IN FLIGHT", Right),
        ("DEAD", Right),
    ];
    let mut table = Table::new(&heads, 0);
    for queue in queues {
        let cell = |name: &str| text(&queue[name]);
        let status = if queue["full"] == true { "FULL".to_owned() } else { cell("status") };
        let name = format!("{} ({})", cell("name"), cell("stream"));
        table.row(vec![name, status, cell("waiting"), cell("in_flight"), cell("dead")]);
    }
    print(&table, Colours::of_stdout())
}

fn is_named(queue: &Value, name: &str) -> bool {
    queue["name"] == name || queue["arn"] == name
}

/// Like [`find`], but a plain name does not reach into another account or region.
fn find_to_change<'a>(queues: &'a [Value], name: &str) -> anyhow::Result<&'a Value> {
    let queue = find(queues, name)?;
    ensure!(
        is_named(queue, name),
        "the queue {name} belongs to another account or region: to change it, name it {}",
        text(&queue["name"])
    );
    Ok(queue)
}

/// The queue with this full name or ARN, or else the only one with this plain name.
fn find<'a>(queues: &'a [Value], name: &str) -> anyhow::Result<&'a Value> {
    if let Some(queue) = queues.iter().find(|queue| is_named(queue, name)) {
        return Ok(queue);
    }

    let mut namesakes =
        queues.iter().filter(|it| text(&it["name"]).rsplit('/').next() == Some(name));
    match (namesakes.next(), namesakes.next()) {
        (Some(queue), None) => Ok(queue),
        (Some(queue), _) => bail!(
            "several queues are named {name}: use a full name, such as {}",
            text(&queue["name"])
        ),
        _ => bail!("there is no queue {} (see `tristream queue list`)", harmless(name)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_plain_name_shows_a_queue_of_another_region_but_does_not_change_it() {
        let full = "000000000000/eu-west-1/jobs";
        let queues = [json!({"name": full}), json!({"name": "own"})];
        assert_eq!(find(&queues, "jobs").unwrap(), &queues[0]);
        assert!(find_to_change(&queues, "jobs").unwrap_err().to_string().ends_with(full));
        assert_eq!(find_to_change(&queues, full).unwrap(), &queues[0]);
        assert_eq!(find_to_change(&queues, "own").unwrap(), &queues[1]);
    }
}
