//! `tristream tail`: prints the records of all shards of a stream as they arrive, through splits
//! and merges.

mod caught_up;
mod group;
mod show;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use tokio::time::{Instant, sleep};
use tristream_client::{
    Client, Consumer, End, Error, Event, Start, StreamDescription, UnpackedEvent,
};
use tristream_proto::domain::{Retry, SequenceNumber, ShardId, StoredRecord, StreamName};
use tristream_proto::recording;

use super::endpoints::{Endpoints, explain};
use super::recording::Recording;
use super::{StartArg, screen};
use show::{Output, Show};

/// What `--help` adds to the flags.
const HELP: &str = "\
Each line shows arrival time, shard, partition key and data. Records of one key appear in the order
in which they were stored.

With --unpack, each user record in an aggregated record of the Kinesis Producer Library (KPL) gets a
line, with its subsequence number after the shard (`-` if the record is not aggregated). Like the
KCL, the command skips an aggregated record that has a key of another shard, because the KPL puts
those user records again.

With --group, all commands with the same group name share the shards, and the cluster remembers what
they have printed. A command prints a batch of records and then commits it. If it is killed in
between, the group prints that batch again; with --json, the field `batch` identifies the repeat.
With --no-follow, it exits once the group has committed all records that were stored at its start.

Examples:
  tristream tail orders
  tristream tail orders --from 5m --json
  tristream tail orders --unpack
  tristream tail orders --group mail --json
  tristream tail orders --from trim-horizon --no-follow --raw > orders.txt";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Name of the stream.
    stream: StreamName,
    /// Where to begin: `latest`, `trim-horizon` (the oldest record), a time such as
    /// `2026-11-21T10:00:00Z`, `1795255200` or `5m` (5 minutes ago), or `at:NUMBER` or
    /// `after:NUMBER` (a sequence number, with one --shard).
    #[arg(long, default_value = "latest")]
    from: StartArg,
    /// Exit after the records that were stored when the command started. The command fails if no
    /// majority confirms that it has them all, or if some expire before they are read.
    #[arg(long)]
    no_follow: bool,
    /// With --no-follow: if no majority responds, print what one node has instead of failing.
    #[arg(long, requires = "no_follow", conflicts_with = "group")]
    allow_stale: bool,
    /// Read only this shard (`3` or `shardId-000000000003`). Repeat the flag for several shards.
    /// Each ends where it was split or merged; without --shard the command continues with the
    /// children.
    #[arg(long, value_name = "SHARD", value_parser = shard_id)]
    shard: Vec<ShardId>,
    /// Join this consumer group, and continue at its checkpoints. --from applies only if the group
    /// is new.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["shard", "history"])]
    group: Option<String>,
    /// Print a JSON object per record. Data that is not UTF-8 is in `data_base64`.
    #[arg(long, conflicts_with = "raw")]
    json: bool,
    /// Print only the data of each record, unchanged, followed by a newline.
    #[arg(long)]
    raw: bool,
    /// Unpack (deaggregate) the aggregated records of the Kinesis Producer Library, and print their
    /// user records.
    #[arg(long)]
    unpack: bool,
    /// Append all records that are read to this file as they are stored, for `tristream verify`.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
}

pub(super) fn shard_id(text: &str) -> Result<ShardId, String> {
    ShardId::parse_lenient(text).ok_or_else(|| "expected a shard such as 3".to_owned())
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = args.endpoints.client()?;
    if let Some(name) = &args.group {
        return Box::pin(group::run(&client, &args, name)).await;
    }

    let explain = |error| explain(error, &args.endpoints);
    if args.from.is_in_one_shard() && args.shard.len() != 1 {
        bail!("a sequence number belongs to one shard: specify the shard with --shard");
    }

    crate::resolve_and_say(&client, &args.stream).await.map_err(explain)?;
    let mut history = History::begin(&client, &args).await?;
    let mut stop_at = None;
    if args.no_follow {
        stop_at = Some(StopAt::find(&client, &args).await.map_err(explain)?);
    }

    let mut records = open(&client, &args).await.map_err(explain)?;
    let mut show = Show::of(&args);
    let mut warned = Warned::default();
    let mut has_gap = false;
    while let Some(event) = records.next_unpacked().await {
        let (event, range) = match event {
            Ok(UnpackedEvent { event, range, .. }) => (event, range),
            // While it follows, the command waits until the cluster is back.
            Err(error) if error.retry() != Retry::Never && !args.no_follow => {
                warned.trouble(&error);
                continue;
            }
            Err(error) => return Err(explain(error)),
        };

        warned.event(&event);
        while let Some(gap) = records.take_gap() {
            screen::say(format!("tristream: {gap}"));
            has_gap = true;
        }

        if stop_at.as_ref().is_none_or(|stop_at| stop_at.wants(&event)) {
            history.observed(&event.records)?;
            for record in &event.records {
                show.record(record, range, |output| match output {
                    Output::Line(line) => screen::line(line),
                    Output::Note(note) => {
                        screen::say(format!("tristream: {note}"));
                        Ok(())
                    }
                })?;
            }
        }

        history.end(&event, stop_at.as_ref()).await?;
        if let Some(end) = event.end.as_ref()
            && !args.shard.is_empty()
        {
            screen::say(end_message(event.shard, end));
        }
        if stop_at.as_mut().is_some_and(|stop_at| stop_at.reached(&event)) {
            return finish(has_gap);
        }
    }

    if args.shard.is_empty() {
        return Err(anyhow!("no shard of {} is left to read", args.stream));
    }
    finish(has_gap)
}

/// The end of a command that has read all that it was asked for.
fn finish(has_gap: bool) -> anyhow::Result<ExitCode> {
    ensure!(!has_gap, "the output is incomplete, because records expired before they were read");
    Ok(ExitCode::SUCCESS)
}

/// Writes what is read to the file of `--history`, if there is one.
struct History<'a> {
    recording: Option<Recording>,
    client: &'a Client,
    stream: &'a StreamName,
    from_oldest: bool,
}

impl History<'_> {
    async fn begin<'a>(client: &'a Client, args: &'a Args) -> anyhow::Result<History<'a>> {
        let recording =
            Recording::open_if(args.history.as_ref(), "tail", &args.stream, &args.endpoints)
                .await?;
        let from_oldest = args.from == StartArg::Fixed(Start::TrimHorizon);
        let mut history = History { recording, client, stream: &args.stream, from_oldest };
        history.shards().await;
        if let Some(recording) = &mut history.recording {
            recording.write(recording::Event::Reading { from_oldest })?;
        }
        Ok(history)
    }

    /// Records the shards. If no node answers, the list is missing, and `tristream verify` reports
    /// that.
    async fn shards(&mut self) {
        if let Some(recording) = &mut self.recording
            && let Ok(stream) = self.client.describe_stream(self.stream).await
            && let Err(error) = recording.shards(&stream)
        {
            screen::say(format!("tristream: {error:#}"));
        }
    }

    /// Called before the records are printed, which may block until a signal ends the command.
    fn observed(&mut self, records: &[StoredRecord]) -> anyhow::Result<()> {
        let Some(recording) = &mut self.recording else { return Ok(()) };
        for record in records {
            recording.observed(record)?;
        }
        recording.flush()
    }

    /// Called after the records of an event. Records when a shard was read completely.
    async fn end(&mut self, event: &Event, stop_at: Option<&StopAt>) -> anyhow::Result<()> {
        let Some(recording) = &mut self.recording else { return Ok(()) };
        let whole = event.end.is_some() && stop_at.is_none_or(|stop_at| stop_at.wants(event));
        let whole = whole || stop_at.is_some_and(|stop_at| stop_at.is_reached_by(event));
        if whole && self.from_oldest {
            let shard = event.shard.to_string();
            recording.write(recording::Event::ObservedAll { shard })?;
        }
        if event.end.is_some() {
            self.shards().await;
        }
        Ok(())
    }
}

/// The message at the end of a shard that --shard names.
fn end_message(shard: ShardId, end: &End) -> String {
    let children: Vec<String> = end.children.iter().map(|child| child.id.to_string()).collect();
    format!("tristream: {shard} ends here; its keys continue in {}", children.join(" and "))
}

/// Opens the subscriptions that the arguments ask for.
async fn open(client: &Client, args: &Args) -> Result<Consumer, Error> {
    let start = args.from.resolve(client).await?;
    match args.shard.as_slice() {
        [] => client.consumer(&args.stream, start).await,
        shards => merged(client, &args.stream, shards, start).await,
    }
}

async fn merged(
    client: &Client,
    stream: &StreamName,
    shards: &[ShardId],
    start: Start,
) -> Result<Consumer, Error> {
    let mut subscriptions = Vec::with_capacity(shards.len());
    for shard in shards {
        subscriptions.push(client.subscribe(stream, *shard, start).await?);
    }
    Ok(Consumer::new(subscriptions))
}

/// The counter of a tip that no node can tell for lack of a quorum. That shard is read to the end
/// of a replica.
const UNKNOWN_TIP: u64 = u64::MAX;

/// How long a command that must end waits for a majority to confirm a tip. It outlasts a failover.
pub const CONFIRM_TIME: Duration = Duration::from_secs(5);
/// The pause before it asks again.
const CONFIRM_PAUSE: Duration = Duration::from_millis(250);

/// Where `--no-follow` stops: at the tip that each open shard had when the command started. Closed
/// shards are read completely; shards that were created later are not read.
#[derive(Debug, Default)]
struct StopAt {
    closed: BTreeSet<ShardId>,
    open: BTreeMap<ShardId, SequenceNumber>,
    /// Shards whose tip no quorum has confirmed, so more records may exist.
    stale: BTreeSet<ShardId>,
}

impl StopAt {
    /// Finds tips that a majority has confirmed, unless the user allows stale ones.
    async fn find(client: &Client, args: &Args) -> Result<StopAt, Error> {
        let until = Instant::now() + CONFIRM_TIME;
        loop {
            let stop_at = StopAt::ask(client, args).await?;
            let Some(shard) = stop_at.stale.first() else { return Ok(stop_at) };
            if args.allow_stale {
                return Ok(stop_at);
            }

            if Instant::now() >= until {
                let advice = if args.group.is_none() {
                    "; --allow-stale prints what one node has"
                } else {
                    ""
                };
                return Err(Error::Unavailable(format!(
                    "no reachable node can confirm the last record of {shard}{advice}"
                )));
            }
            sleep(CONFIRM_PAUSE).await;
        }
    }

    /// Asks for the tips: the first event of a subscription from `Latest` names that of its shard.
    async fn ask(client: &Client, args: &Args) -> Result<StopAt, Error> {
        let stream = client.describe_stream(&args.stream).await?;
        let (open, closed) = StopAt::shards(&stream, &args.shard);
        let mut tips = merged(client, &args.stream, &open, Start::Latest).await?;
        let mut stop_at = StopAt { closed, ..StopAt::default() };
        while stop_at.open.len() < open.len() {
            let Some(event) = tips.next().await else { break };
            let event = match event {
                Err(error) if error.retry() != Retry::Never => break,
                event => event?,
            };
            let tip =
                event.next.ok_or_else(|| Error::Protocol("an event without position".into()))?;
            if event.stale && !stop_at.open.contains_key(&event.shard) {
                stop_at.stale.insert(event.shard);
            }
            stop_at.open.entry(event.shard).or_insert(tip);
        }
        if stream.stale && args.shard.is_empty() {
            // The stream may have shards that this description lacks.
            stop_at.stale.extend(&open);
        }
        for shard in open {
            stop_at.open.entry(shard).or_insert_with(|| {
                stop_at.stale.insert(shard);
                SequenceNumber { counter: UNKNOWN_TIP, ..SequenceNumber::start_of(shard, 0) }
            });
        }
        Ok(stop_at)
    }

    /// Shards to read up to their tips, and shards to read whole.
    fn shards(stream: &StreamDescription, chosen: &[ShardId]) -> (Vec<ShardId>, BTreeSet<ShardId>) {
        if !chosen.is_empty() {
            let chosen: BTreeSet<ShardId> = chosen.iter().copied().collect();
            return (chosen.into_iter().collect(), BTreeSet::new());
        }
        let shards = stream.map.shards();
        let closed = shards.iter().filter(|shard| !shard.is_open()).map(|shard| shard.id);
        (stream.map.open().map(|shard| shard.id).collect(), closed.collect())
    }

    fn wants(&self, event: &Event) -> bool {
        self.open.contains_key(&event.shard) || self.closed.contains(&event.shard)
    }

    /// Takes an event into account. `true` once every shard has reached its tip.
    fn reached(&mut self, event: &Event) -> bool {
        if self.is_at_tip(event) {
            self.open.remove(&event.shard);
        }
        self.open.is_empty()
    }

    fn is_at_tip(&self, event: &Event) -> bool {
        self.open.get(&event.shard).is_some_and(|tip| match tip.counter {
            UNKNOWN_TIP => event.millis_behind == 0,
            tip => event.next.is_some_and(|next| next.counter >= tip),
        })
    }

    /// Whether the shard has reached a tip that a quorum confirmed.
    fn is_reached_by(&self, event: &Event) -> bool {
        self.is_at_tip(event) && !self.stale.contains(&event.shard)
    }
}

/// The warnings that were printed, so that each is printed once.
#[derive(Default)]
struct Warned {
    trouble: bool,
    stale: BTreeSet<ShardId>,
}

impl Warned {
    fn trouble(&mut self, error: &Error) {
        if !self.trouble {
            screen::say(format!("tristream: {error}; still trying, stop with Ctrl-C"));
        }
        self.trouble = true;
    }

    fn event(&mut self, event: &Event) {
        self.trouble = false;
        if self.is_news(event) {
            screen::say(format!(
                "tristream: no reachable node can confirm that {} is up to date: newer records \
                 may be missing",
                event.shard
            ));
        }
    }

    /// Whether the event is the first since no shard was stale.
    fn is_news(&mut self, event: &Event) -> bool {
        let fresh_before = self.stale.is_empty();
        if event.stale {
            self.stale.insert(event.shard);
        } else {
            self.stale.remove(&event.shard);
        }
        fresh_before && !self.stale.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_client::StreamStatus;
    use tristream_proto::domain::{
        GroupId, HashKeyRange, Incarnation, MapVersion, Shard, ShardMap, Timestamp,
    };

    fn number(shard: u32, counter: u64) -> SequenceNumber {
        SequenceNumber { counter, ..SequenceNumber::start_of(ShardId::from(shard), 1_790_000_000) }
    }

    fn event(shard: u32, next: u64) -> Event {
        Event {
            shard: ShardId::from(shard),
            records: vec![],
            millis_behind: 0,
            stale: false,
            next: Some(number(shard, next)),
            end: None,
            time: Default::default(),
        }
    }

    fn shard(id: u32, closed: bool) -> Shard {
        Shard {
            id: ShardId::from(id),
            group: GroupId(1),
            range: HashKeyRange::uniform(1)[0],
            creation_second: 1_790_000_000,
            parents: vec![],
            replicas: vec![],
            closed_second: closed.then_some(1_790_000_100),
        }
    }

    #[test]
    fn reading_ends_when_every_shard_is_at_the_tip_it_had() {
        let open = [(ShardId::from(0), number(0, 10)), (ShardId::from(1), number(1, 0))];
        let mut stop_at = StopAt { open: open.into(), ..StopAt::default() };
        assert!(!stop_at.reached(&event(0, 9)));
        assert!(!stop_at.reached(&event(1, 0)), "an empty shard is at its tip, the other is not");
        assert!(!stop_at.wants(&event(1, 5)), "what came later is not asked for");
        assert!(stop_at.reached(&event(0, 11)));
    }

    #[test]
    fn a_shard_closed_before_the_start_is_wanted_whole_and_a_later_child_is_not() {
        let stream = StreamDescription {
            name: "orders".parse().expect("a name"),
            incarnation: Incarnation(1),
            status: StreamStatus::Active,
            created: Timestamp(1),
            map: ShardMap::new(MapVersion(1), vec![shard(0, true), shard(1, false)])
                .expect("tiles"),
            leaders: vec![],
            record_bytes_max: 0,
            stale: false,
        };
        let (open, closed) = StopAt::shards(&stream, &[]);
        assert_eq!((open, &closed), (vec![ShardId::from(1)], &[ShardId::from(0)].into()));
        let open = [(ShardId::from(1), number(1, 10))].into();
        let mut stop_at = StopAt { closed, open, ..StopAt::default() };
        for (id, wanted) in [(0, true), (1, true), (2, false)] {
            assert_eq!(stop_at.wants(&event(id, 5)), wanted, "{id}");
        }
        assert!(!stop_at.reached(&event(0, 50)), "the open one is short of its tip");
        assert!(stop_at.reached(&event(1, 10)));
        let chosen = StopAt::shards(&stream, &[ShardId::from(0), ShardId::from(0)]);
        assert_eq!(chosen, (vec![ShardId::from(0)], BTreeSet::new()));
    }

    #[test]
    fn a_tip_told_without_a_quorum_proves_nothing() {
        let open: BTreeMap<_, _> = [0, 1].map(|id| (ShardId::from(id), number(id, 10))).into();
        let stale = [ShardId::from(1)].into();
        let stop_at = StopAt { open, stale, ..StopAt::default() };
        assert!(!stop_at.is_reached_by(&event(0, 9)));
        assert!(stop_at.is_reached_by(&event(0, 10)));
        assert!(!stop_at.is_reached_by(&event(1, 10)));
    }

    #[test]
    fn the_end_of_a_shard_says_where_to_go_on() {
        let end =
            End { children: vec![shard(4, false), shard(5, false)], map_version: MapVersion(2) };
        assert_eq!(
            end_message(ShardId::from(3), &end),
            "tristream: shardId-000000000003 ends here; its keys continue in \
             shardId-000000000004 and shardId-000000000005"
        );
    }

    #[test]
    fn that_shards_are_stale_is_said_once() {
        let mut warned = Warned::default();
        let stale = |shard, stale| Event { stale, ..event(shard, 1) };
        let news: Vec<bool> = [(0, true), (1, true), (0, false), (0, true), (0, false), (1, false)]
            .map(|(shard, is)| warned.is_news(&stale(shard, is)))
            .to_vec();
        assert_eq!(news, [true, false, false, false, false, false]);
        assert!(warned.is_news(&stale(1, true)), "a new time begins");
    }
}
