//! GetShardIterator: a position in a shard as a token (docs/reference/kinesis-api.md, "Reading").
//!
//! Invariant: an iterator names a position. `LATEST` and `AT_TIMESTAMP` become one here, and not at
//! the first read.

use tristream_aws::sequence_number::AwsSequenceNumber;
use tristream_base::planted;
use tristream_proto::domain::{
    Incarnation, ReadFrom, RecordPosition, SequenceNumber, Shard, ShardId, Timestamp,
};

use super::address::Address;
use super::validate::{Checks, NAME, SEQUENCE_NUMBER};
use super::{Api, Error, Members, Name, Reply, Stream};

/// In AWS's order.
pub(super) const TYPES: [&str; 5] =
    ["AFTER_SEQUENCE_NUMBER", "LATEST", "AT_TIMESTAMP", "AT_SEQUENCE_NUMBER", "TRIM_HORIZON"];

/// Where to begin, as it was sent.
pub(super) struct Start {
    /// The operation that was asked for.
    pub(super) operation: &'static str,
    pub(super) kind: String,
    pub(super) number: Option<String>,
    pub(super) time: Option<Timestamp>,
}

/// Resolves the starting position, and returns it as a token.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let shard = input.text("ShardId")?;
    let kind = input.text("ShardIteratorType")?;
    let number = input.text("StartingSequenceNumber")?;
    let time = input.time("Timestamp")?;
    let dry_run = input.boolean("DryRun")?.unwrap_or(false);

    let mut checks = Checks::new();
    checks.required("shardId", &shard);
    checks.text("shardId", shard.as_deref(), NAME);
    checks.required("shardIteratorType", &kind);
    checks.one_of("shardIteratorType", kind.as_deref(), &TYPES);
    checks.text("startingSequenceNumber", number.as_deref(), SEQUENCE_NUMBER);
    address.check(&mut checks);
    checks.finish()?;

    let name = address.resolve(api)?;
    let (stream, shard) = find(api, &name, &shard.unwrap_or_default()).await?;
    let Some(shard) = stream.map.get(shard) else { return Err(api.no_such_shard(&name, shard)) };

    let operation = "GetShardIterator";
    let start = Start { operation, kind: kind.unwrap_or_default(), number, time };
    let from = start.resolve(api, &stream, shard).await?;
    if dry_run {
        return Err(Error::DryRun);
    }

    let position = match from {
        // The shard is not asked, so these work while it has no leader, too.
        ReadFrom::TrimHorizon => RecordPosition::default(),
        ReadFrom::At(position) => position,
        // Only the shard knows these.
        ReadFrom::Latest | ReadFrom::Time(_) => api.streams.seek(shard, from).await?,
    };

    let token = api.shard_iterator(&stream, shard.id, position);
    Ok(Members::new().with("ShardIterator", token).into())
}

/// Finds the stream and parses the shard's ID. AWS refuses a malformed ID before it looks for the
/// stream.
async fn find(api: &Api, name: &Name, shard: &str) -> Result<(Stream, ShardId), Error> {
    let id = ShardId::parse_lenient(shard).ok_or_else(|| Error::NoShardId {
        shard: shard.to_owned(),
        stream: name.clone(),
        account: api.account.clone(),
    })?;

    let stream = api.serving_since(name, Incarnation::default(), id).await?;
    let stream = stream.ok_or_else(|| api.no_such_shard(name, id))?;
    Ok((stream, id))
}

impl Api {
    /// A fresh token for a reader at `position`.
    pub(super) fn shard_iterator(
        &self,
        stream: &Stream,
        shard: ShardId,
        position: RecordPosition,
    ) -> String {
        let mut nonce = [0; 12];
        self.entropy.fill(&mut nonce);
        stream.iterator(shard, position, self.clock.now()).seal(&self.token_key, nonce)
    }
}

impl Start {
    /// Checks that the members fit together, and returns where the read begins.
    pub(super) async fn resolve(
        &self,
        api: &Api,
        stream: &Stream,
        shard: &Shard,
    ) -> Result<ReadFrom, Error> {
        let kind = self.kind.as_str();
        let by_number = matches!(kind, "AT_SEQUENCE_NUMBER" | "AFTER_SEQUENCE_NUMBER");
        match (&self.number, kind) {
            (Some(number), _) if by_number => {
                let number = self.own_number(api, &stream.name, shard, number)?;
                Ok(ReadFrom::At(match kind {
                    "AT_SEQUENCE_NUMBER" => number.position(),
                    _ => after(number),
                }))
            }
            (None, _) if by_number => Err(mismatch(kind, "no StartingSequenceNumber")),
            (Some(_), "TRIM_HORIZON" | "LATEST") => {
                Err(mismatch(kind, "also a StartingSequenceNumber"))
            }
            (_, "TRIM_HORIZON") => Ok(ReadFrom::TrimHorizon),
            (_, "LATEST") => Ok(ReadFrom::Latest),
            _ => self.at_time(api, stream, shard).await,
        }
    }

    /// The start for `AT_TIMESTAMP`, which must not be in the future.
    async fn at_time(&self, api: &Api, stream: &Stream, shard: &Shard) -> Result<ReadFrom, Error> {
        let Some(time) = self.time else {
            return Err(Error::InvalidArgument(
                "Must specify timestampInMillis parameter for iterator of type AT_TIMESTAMP. \
                 Current request has no timestamp parameter."
                    .to_owned(),
            ));
        };

        if api.is_future(stream, shard.id, time).await? {
            let now = api.clock.now();
            return Err(Error::InvalidArgument(format!(
                "The timestampInMillis parameter cannot be greater than the \
                 currentTimestampInMillis. timestampInMillis: {}, currentTimestampInMillis: {}",
                time.0, now.0
            )));
        }
        Ok(ReadFrom::Time(time))
    }

    /// Parses a sequence number. Fails with AWS's message unless this shard has issued it.
    fn own_number(
        &self,
        api: &Api,
        stream: &Name,
        shard: &Shard,
        text: &str,
    ) -> Result<SequenceNumber, Error> {
        let id = shard.id;
        let invalid = |why: &str| {
            Error::InvalidArgument(format!(
                "StartingSequenceNumber {text} used in {} on shard {id} in stream {} under account {} \
                 is invalid{why}.",
                self.operation, stream, api.account
            ))
        };

        let number = AwsSequenceNumber::parse(text).ok_or_else(|| invalid(""))?;
        if number.shard != i64::from(id.index()) {
            return Err(Error::InvalidArgument(format!(
                "Invalid StartingSequenceNumber. It encodes {}, while it was used in a call to a shard \
                 with {id}",
                number.shard_text()
            )));
        }
        if number.version == 0 {
            return Err(Error::Internal(format!("sequence number {text} of the oldest layout")));
        }

        // Shards of other streams have the same ID, but rarely the same time of creation.
        match text.parse::<SequenceNumber>() {
            Ok(ours) if ours.creation_second == shard.creation_second => Ok(ours),
            _ => Err(invalid(" because it did not come from this stream")),
        }
    }
}

fn mismatch(kind: &str, what: &str) -> Error {
    Error::InvalidArgument(format!(
        "Must either specify (1) AT_SEQUENCE_NUMBER or AFTER_SEQUENCE_NUMBER and \
         StartingSequenceNumber or (2) TRIM_HORIZON or LATEST and no StartingSequenceNumber. \
         Request specified {kind} and {what}."
    ))
}

fn after(number: SequenceNumber) -> RecordPosition {
    if planted!(IteratorOffByOne) {
        return RecordPosition { index: number.position().index + 1, position: 1 };
    }
    number.position_after()
}
