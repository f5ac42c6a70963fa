//! `tristream stream create`, and the streams that `up` and `node` create at their start.
//!
//! Invariant: a stream that exists already is never changed.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};
use tristream_client::{Client, Credentials, Signer, StreamStatus};
use tristream_proto::domain::StreamName;
use tristream_proto::domain::limits::{ACCOUNT_SHARDS_MAX, SHARDS_DEFAULT};

use super::api::{Api, Refusal, Stream};
use super::reshard::Mode;
use super::settings::Settings;
use super::{WAIT_MAX, WAIT_STEP, tags};
use crate::http::Port;
use crate::screen;

/// The statuses in which a stream accepts records.
const USABLE: &[&str] = &["ACTIVE", "UPDATING"];
/// The pause before a node tries again to create a stream.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const HELP: &str = "\
With a setting other than --mode and --tag, the command waits as with --wait.

Examples:
  tristream stream create orders --shards 4 --wait
  tristream stream create clicks --mode on-demand --retention 7d --tag team=web --if-missing
  tristream stream create 123456789012/eu-west-1/orders";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Name of the stream.
    name: StreamName,
    /// Number of shards. By default the cluster decides.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    shards: Option<u32>,
    /// Wait until the stream is ACTIVE and accepts records.
    #[arg(long)]
    wait: bool,
    /// Succeed if the stream exists, and leave it unchanged.
    #[arg(long)]
    if_missing: bool,
    /// Add a tag. Can be repeated.
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = tags::pair)]
    tags: Vec<(String, String)>,
    #[command(flatten)]
    settings: Settings,
}

pub(super) async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let Args { name, shards, mut wait, if_missing, tags, mut settings } = args;
    if !if_missing && tags.is_empty() && settings.is_empty() {
        // This needs only the peer port.
        if let Some(meant) = client.create_and_name(&name, shards).await? {
            super::say_meant(&name, &meant);
        }
        if wait {
            await_active(client, &name).await?;
        }
    } else {
        let shards = match settings.mode.take() {
            Some(Mode::OnDemand) if shards.is_some() => {
                bail!("an on-demand stream chooses its own number of shards: omit --shards")
            }
            Some(Mode::OnDemand) => None,
            _ => Some(shards.unwrap_or(SHARDS_DEFAULT)),
        };

        let stream = Stream::new(Api::of(client).await?, name.clone());
        let is_new = create(&stream, shards, tags::object(tags), if_missing).await?;
        if is_new && !settings.is_empty() {
            wait = true;
            settings.apply(&stream).await.map_err(|error| {
                anyhow!(
                    "stream {name} was created, but a setting failed; change it with `tristream \
                     stream settings {name}`: {error:#}"
                )
            })?;
        } else if wait {
            stream.wait(USABLE).await?;
        }

        if !is_new {
            screen::say(format!("stream {name} already exists, and was not changed"));
            return Ok(());
        }
    }

    screen::say(format!("stream {name} is {}", if wait { "active" } else { "being created" }));
    Ok(())
}

async fn await_active(client: &Client, name: &StreamName) -> anyhow::Result<()> {
    let until = Instant::now() + WAIT_MAX;
    while client.describe_stream(name).await?.status != StreamStatus::Active {
        if Instant::now() >= until {
            bail!(
                "stream {name} was created but is not active after {} s: see `tristream status`",
                WAIT_MAX.as_secs()
            );
        }
        sleep(WAIT_STEP).await;
    }
    Ok(())
}

/// Creates a stream, which is on-demand if `shards` is `None`. With `if_missing`, returns `false`
/// if it exists. One that is being deleted does not count: it is created again once it is gone.
async fn create(
    stream: &Stream,
    shards: Option<u32>,
    tags: Map<String, Value>,
    if_missing: bool,
) -> anyhow::Result<bool> {
    let mode = if shards.is_some() { Mode::Provisioned } else { Mode::OnDemand };
    let mut input = json!({
        "StreamName": stream.name.plain(),
        "StreamModeDetails": { "StreamMode": mode.api_name() },
    });
    if let Some(shards) = shards {
        input["ShardCount"] = json!(shards);
    }
    if !tags.is_empty() {
        input["Tags"] = tags.into();
    }

    let until = Instant::now() + WAIT_MAX;
    loop {
        let status = if if_missing { stream.status().await? } else { None };
        match status.as_deref() {
            Some("DELETING") => {}
            Some(_) => return Ok(false),
            None => match stream.api.call("CreateStream", input.clone()).await {
                Ok(_) => return Ok(true),
                // Someone else may have created it in the meantime.
                Err(_) if if_missing && matches!(stream.status().await, Ok(Some(_))) => {}
                Err(error) => return Err(error),
            },
        }

        ensure!(
            Instant::now() < until,
            "stream {} is still being deleted after {} s: see `tristream status`",
            stream.name,
            WAIT_MAX.as_secs()
        );
        sleep(WAIT_STEP).await;
    }
}

/// Streams to create at the start of a node, written as `orders:4,clicks:on-demand,logs`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialStreams(Vec<(StreamName, Option<u32>)>);

impl InitialStreams {
    /// Joins the values of a repeated flag.
    pub fn join(lists: &[InitialStreams]) -> InitialStreams {
        InitialStreams(lists.iter().flat_map(|list| list.0.clone()).collect())
    }

    /// Whether there is nothing to create.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Creates the missing streams through the Kinesis port at `address`, and waits until all
    /// accept records. Fails only if the cluster refuses a stream for good; `retrying` receives
    /// every other error. `credentials` sign the calls.
    pub async fn create(
        &self,
        address: &str,
        credentials: Option<&Credentials>,
        retrying: impl Fn(String),
    ) -> anyhow::Result<()> {
        for (name, shards) in &self.0 {
            let port = Port {
                address: address.to_owned(),
                key: credentials.cloned().map(Signer::fixed),
                tls: None,
            };
            let stream = Stream::new(Api::at(port), name.clone());
            loop {
                let attempt = async {
                    create(&stream, *shards, Map::new(), true).await?;
                    stream.wait(USABLE).await
                };
                let Err(error) = attempt.await else { break };
                if error.downcast_ref().is_some_and(Refusal::is_permanent) {
                    return Err(error).with_context(|| {
                        format!("cannot create stream {name} (check --stream or TRISTREAM_STREAMS)")
                    });
                }
                retrying(format!("stream {name}: {error:#}"));
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }
}

impl FromStr for InitialStreams {
    type Err = String;

    /// Skips empty entries, because compose passes an empty text for a variable that is not set.
    fn from_str(text: &str) -> Result<InitialStreams, String> {
        let stream = |entry: &str| {
            let (name, shards) = match entry.split_once(':') {
                None => (entry, Some(SHARDS_DEFAULT)),
                Some((name, "on-demand")) => (name, None),
                Some((name, count)) => {
                    let is_valid =
                        |count: &u32| (1..=ACCOUNT_SHARDS_MAX).contains(&(*count as usize));
                    let count = count.parse().ok().filter(is_valid).ok_or_else(|| {
                        format!(
                            "expected NAME, NAME:on-demand, or NAME:SHARDS with 1 to \
                             {ACCOUNT_SHARDS_MAX} shards, not {entry:?}"
                        )
                    })?;
                    (name, Some(count))
                }
            };
            Ok((name.parse::<StreamName>().map_err(|error| error.to_string())?, shards))
        };
        let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        entries.map(stream).collect::<Result<_, _>>().map(InitialStreams)
    }
}

impl fmt::Display for InitialStreams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.0.iter().map(|(name, shards)| match shards {
            Some(shards) => format!("{name}:{shards}"),
            None => format!("{name}:on-demand"),
        });
        f.write_str(&entries.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn lists_of_streams_are_parsed() {
        let shown = |text: &str| text.parse::<InitialStreams>().map(|list| list.to_string());
        assert_eq!(shown(" a:1, b ,,c:on-demand").as_deref(), Ok("a:1,b:4,c:on-demand"));
        assert_eq!(shown("").as_deref(), Ok(""));
        for bad in ["a:0", "a:10001", "a:", ":4", "a:4:4", "a b", "a:many", "eu-west-1/a"] {
            assert!(shown(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_valid_list_is_shown_as_it_was_written(
            entries in prop::collection::vec(
                "([0-9]{12}/[a-z-]{1,9}/)?[a-zA-Z0-9_.-]{1,128}:([1-9][0-9]{0,3}|on-demand)", 0..5),
        ) {
            let text = entries.join(",");
            prop_assert_eq!(text.parse::<InitialStreams>().map(|list| list.to_string()), Ok(text));
        }

        /// `up` passes the list to its nodes as text.
        #[test]
        fn whatever_is_accepted_reaches_the_nodes_unchanged(text in "[a0-2:,/ +é]{0,9}|\\PC*") {
            if let Ok(list) = text.parse::<InitialStreams>() {
                prop_assert_eq!(list.to_string().parse(), Ok(list));
            }
        }
    }
}
