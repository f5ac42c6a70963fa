//! ListShards, with its filters and pages (docs/reference/kinesis-api.md, "ListShards filters").
//!
//! Invariant: the shards of an `AT_` filter tile the key space, over all pages together, whatever
//! is split, merged or expires between two pages. KCL does not start when a range is missing. A
//! closed shard is listed as long as it has records, so no clock is asked.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tristream_faults::Kind;
use tristream_proto::domain::{Incarnation, Shard, ShardId, ShardMap, Timestamp};
use tristream_state::metadata::StreamStatus;

use super::address::Address;
use super::validate::{Checks, NAME, NEXT_TOKEN};
use super::{
    Api, Described, Error, Members, Name, Reply, Stream, Value, injected, page_token, shapes,
};

const OPERATION: &str = "ListShards";
/// Shards in one answer, also when more are asked for.
const SHARDS_MAX: usize = 1_000;
const FILTERS: [&str; 6] = [
    "AFTER_SHARD_ID",
    "AT_TRIM_HORIZON",
    "FROM_TRIM_HORIZON",
    "AT_LATEST",
    "AT_TIMESTAMP",
    "FROM_TIMESTAMP",
];

/// Which shards are wanted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Filter {
    /// Ids after this text.
    After(String),
    AtTrimHorizon,
    FromTrimHorizon,
    AtLatest,
    AtTime(Timestamp),
    FromTime(Timestamp),
    /// These, by rising id: the following pages of an `AT_` filter.
    These(Vec<ShardId>),
}

/// What a `NextToken` holds: stream, filter, and where the next page begins.
#[derive(Serialize, Deserialize)]
struct Place {
    stream: Name,
    incarnation: Incarnation,
    filter: Filter,
    after: Option<String>,
}

struct Input {
    address: Address,
    token: Option<String>,
    after: Option<String>,
    limit: Option<i64>,
    created: Option<Timestamp>,
    filter: Option<FilterInput>,
}

struct FilterInput {
    kind: Option<String>,
    shard: Option<String>,
    time: Option<Timestamp>,
}

impl Input {
    fn take(mut input: Members) -> Result<Input, Error> {
        let filter = |mut members: Members| {
            Ok::<_, Error>(FilterInput {
                kind: members.text("Type")?,
                shard: members.text("ShardId")?,
                time: members.time("Timestamp")?,
            })
        };
        Ok(Input {
            address: Address::take(&mut input)?,
            token: input.text("NextToken")?,
            after: input.text("ExclusiveStartShardId")?,
            limit: input.integer("MaxResults")?,
            created: input.time("StreamCreationTimestamp")?,
            filter: input.structure("ShardFilter")?.map(filter).transpose()?,
        })
    }

    fn check(&self) -> Result<(), Error> {
        let mut checks = Checks::new();
        checks.text("exclusiveStartShardId", self.after.as_deref(), NAME);
        checks.integer("maxResults", self.limit, 1, 10_000);
        checks.text("nextToken", self.token.as_deref(), NEXT_TOKEN);
        if let Some(filter) = &self.filter {
            checks.required("shardFilter.type", &filter.kind);
            checks.one_of("shardFilter.type", filter.kind.as_deref(), &FILTERS);
            checks.text("shardFilter.shardId", filter.shard.as_deref(), NAME);
        }
        self.address.check(&mut checks);
        Ok(checks.finish()?)
    }

    /// The stream, and where the page begins.
    async fn place(self, api: &Api) -> Result<(Place, Described), Error> {
        let invalid = |text: &str| Err(Error::InvalidArgument(text.to_owned()));
        let Some(token) = self.token else {
            if !self.address.has_name() && !self.address.has_arn() {
                return invalid("Either NextToken or StreamName should be provided.");
            }

            let filter = self.filter.map_or(Ok(Filter::FromTrimHorizon), FilterInput::filter)?;
            let described = api.described(&self.address.resolve(api)?).await?;
            let stream = &described.stream;
            // Another creation time means another stream of that name. Clients may know whole
            // seconds only.
            if self.created.is_some_and(|at| at.seconds() != stream.created.seconds()) {
                return Err(api.no_such_stream(&stream.name));
            }
            let name = stream.name.clone();
            let incarnation = stream.incarnation;
            return Ok((Place { stream: name, incarnation, filter, after: self.after }, described));
        };

        let place: Place = page_token::open(api, OPERATION, &token)?;
        for (name, given) in [
            ("StreamName", self.address.has_name()),
            ("StreamARN", self.address.has_arn()),
            ("ExclusiveStartShardId", self.after.is_some()),
            ("StreamCreationTimestamp", self.created.is_some()),
            ("ShardFilter", self.filter.is_some()),
        ] {
            if given {
                return invalid(&format!("NextToken and {name} cannot be provided together."));
            }
        }

        let described = api.described(&place.stream).await?;
        let stream = &described.stream;
        if stream.incarnation != place.incarnation {
            return Err(api.no_such_stream(&stream.name));
        }
        Ok((place, described))
    }
}

impl FilterInput {
    fn filter(self) -> Result<Filter, Error> {
        let kind = self.kind.unwrap_or_default();
        let lacks = |what: &str| {
            Error::InvalidArgument(format!(
                "{what} must be provided for a ShardFilter of type {kind}."
            ))
        };
        Ok(match kind.as_str() {
            "AFTER_SHARD_ID" => Filter::After(self.shard.ok_or_else(|| lacks("ShardId"))?),
            "AT_TIMESTAMP" => Filter::AtTime(self.time.ok_or_else(|| lacks("Timestamp"))?),
            "FROM_TIMESTAMP" => Filter::FromTime(self.time.ok_or_else(|| lacks("Timestamp"))?),
            "AT_TRIM_HORIZON" => Filter::AtTrimHorizon,
            "AT_LATEST" => Filter::AtLatest,
            // `check` lets nothing else through.
            _ => Filter::FromTrimHorizon,
        })
    }
}

impl Filter {
    /// The shards that are wanted, by rising id.
    fn choose<'a>(&self, map: &'a ShardMap) -> Vec<&'a Shard> {
        let moment = match self {
            Filter::AtTrimHorizon => Some(shards_at(map, Timestamp(0))),
            Filter::AtTime(time) => Some(shards_at(map, *time)),
            _ => None,
        };
        let wants = |shard: &&Shard| match self {
            Filter::After(id) => shard.id.to_string() > *id,
            Filter::FromTrimHorizon => true,
            Filter::AtLatest => shard.is_open(),
            Filter::FromTime(time) => {
                shard.closed_second.is_none_or(|closed| closed >= time.seconds())
            }
            Filter::These(ids) => ids.contains(&shard.id),
            Filter::AtTrimHorizon | Filter::AtTime(_) => {
                moment.as_ref().is_some_and(|shards| shards.contains(&shard.id))
            }
        };
        map.shards().iter().filter(wants).collect()
    }

    /// Filter and start of the next page, when `last` ends this one and `rest` is left. The first
    /// page fixes the shards of one point in time; the other filters also list shards that are
    /// made between two pages.
    fn onward(self, last: ShardId, rest: &[&Shard]) -> (Filter, Option<String>) {
        let is_point =
            !matches!(self, Filter::After(_) | Filter::FromTrimHorizon | Filter::FromTime(_));
        if is_point {
            (Filter::These(rest.iter().map(|shard| shard.id).collect()), None)
        } else {
            (self, Some(last.to_string()))
        }
    }
}

/// The shards that were open at `time`, or at the trim horizon if that is later.
///
/// They come from the open ones: a split or merge after that time is taken back if its parents are
/// still in the map, where they stay until their last record is gone. So the shards tile the key
/// space whatever has expired, and no clock can hide a shard that has records.
fn shards_at(map: &ShardMap, time: Timestamp) -> BTreeSet<ShardId> {
    let mut families: BTreeMap<&[ShardId], Vec<&Shard>> = BTreeMap::new();
    for shard in map.shards().iter().filter(|shard| !shard.parents.is_empty()) {
        families.entry(&shard.parents).or_default().push(shard);
    }
    // Children have higher ids than their parents: the newest change is taken back first.
    let mut families: Vec<_> = families.into_iter().collect();
    families.sort_by_key(|(_, children)| Reverse(children.first().map(|child| child.id)));
    let mut shards: BTreeSet<ShardId> = map.open().map(|shard| shard.id).collect();
    for (parents, children) in families {
        let is_later = children.iter().all(|child| child.creation_second > time.seconds());
        let is_whole = children.iter().all(|child| shards.contains(&child.id))
            && parents.iter().all(|parent| map.get(*parent).is_some());
        if is_later && is_whole {
            for child in children {
                shards.remove(&child.id);
            }
            shards.extend(parents);
        }
    }
    shards
}

/// Lists the shards of a stream.
pub(super) async fn run(api: &Api, input: Members) -> Result<Reply, Error> {
    let input = Input::take(input)?;
    input.check()?;
    let mut count = input.limit.map_or(SHARDS_MAX, |limit| (limit as usize).min(SHARDS_MAX));
    let (place, Described { mut stream, mut stale }) = input.place(api).await?;
    let serves = |it: &Stream| matches!(it.status, StreamStatus::Active | StreamStatus::Updating);
    if !serves(&stream) {
        // SDKs do not retry this error, so it must not come from a view that no quorum confirms.
        let newest = api.newest(&place.stream).await?.stream;
        if !serves(&newest) || newest.incarnation != stream.incarnation {
            return Err(api.not_active(&place.stream, stream.status));
        }
        stream = newest;
        stale = false;
    }
    let mut wanted = place.filter.choose(&stream.map);
    wanted.retain(|shard| place.after.as_ref().is_none_or(|after| shard.id.to_string() > *after));
    if count.min(wanted.len()) > 1
        && let Some(fault) = injected::meet(&stream, Kind::PagedShards, None)
    {
        fault.count_hit();
        count = 1;
    }

    let (page, rest) = wanted.split_at(count.min(wanted.len()));
    let shards: Vec<Value> = page.iter().map(|shard| shapes::shard(shard).into()).collect();
    let token = match page.last() {
        Some(last) if !rest.is_empty() => {
            let (filter, after) = place.filter.onward(last.id, rest);
            let next = Place { filter, after, ..place };
            Some(page_token::seal(api, OPERATION, &next)?)
        }
        _ => None,
    };
    let output = Members::new().with("Shards", shards).with_some("NextToken", token);
    Ok(Reply::of_description(output, stale))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::{GroupId, HashKey, HashKeyRange, MapVersion};

    fn shard(index: u32, from: u64, to: Option<u64>, parents: &[u32]) -> Shard {
        Shard {
            id: ShardId::from(index),
            group: GroupId(u64::from(index) + 1),
            range: HashKeyRange { first: HashKey(0), last: HashKey(1) },
            creation_second: from,
            parents: parents.iter().map(|&parent| ShardId::from(parent)).collect(),
            replicas: vec![],
            closed_second: to,
        }
    }

    /// Shards 0 and 1 were merged into 3, at second 50.
    fn wanted(filter: Filter) -> Vec<u32> {
        let shards = vec![
            ranged(shard(0, 10, Some(50), &[]), 0..1),
            ranged(shard(1, 10, Some(50), &[]), 1..2),
            ranged(shard(2, 10, None, &[]), 2..4),
            ranged(shard(3, 51, None, &[0, 1]), 0..2),
        ];
        filter.choose(&map(shards)).iter().map(|shard| shard.id.index()).collect()
    }

    #[test]
    fn filters_choose_as_in_the_example() {
        let at = |second: u64| Timestamp(second * 1000);
        assert_eq!(wanted(Filter::AtTrimHorizon), [0, 1, 2]);
        assert_eq!(wanted(Filter::AtTime(at(30))), [0, 1, 2]);
        assert_eq!(wanted(Filter::AtTime(at(60))), [2, 3]);
        assert_eq!(wanted(Filter::FromTrimHorizon), [0, 1, 2, 3]);
        assert_eq!(wanted(Filter::AtLatest), [2, 3]);
        assert_eq!(wanted(Filter::FromTime(at(60))), [2, 3]);
        assert_eq!(wanted(Filter::FromTime(at(40))), [0, 1, 2, 3]);
        assert_eq!(wanted(Filter::After("shardId-000000000001".to_owned())), [2, 3]);
    }

    const QUARTER: u128 = 1 << 126;

    fn ranged(shard: Shard, quarters: std::ops::Range<u128>) -> Shard {
        let last = (quarters.end - 1) * QUARTER + (QUARTER - 1);
        let range = HashKeyRange { first: HashKey(quarters.start * QUARTER), last: HashKey(last) };
        Shard { range, ..shard }
    }

    /// Splits of 0 at 19 and of 1 at 30, a merge of the inner two at 41.
    fn lineage() -> Vec<Shard> {
        vec![
            ranged(shard(0, 10, Some(19), &[]), 0..2),
            ranged(shard(1, 10, Some(30), &[]), 2..4),
            ranged(shard(2, 20, None, &[0]), 0..1),
            ranged(shard(3, 20, Some(41), &[0]), 1..2),
            ranged(shard(4, 31, Some(41), &[1]), 2..3),
            ranged(shard(5, 31, None, &[1]), 3..4),
            ranged(shard(6, 42, None, &[3, 4]), 1..3),
        ]
    }

    fn tiles<'a>(shards: impl Iterator<Item = &'a Shard>) -> bool {
        let mut ranges: Vec<HashKeyRange> = shards.map(|shard| shard.range).collect();
        ranges.sort_by_key(|range| range.first);
        let meet = |pair: &[HashKeyRange]| pair[0].last.0.checked_add(1) == Some(pair[1].first.0);
        ranges.first().is_some_and(|first| first.first.0 == 0)
            && ranges.last().is_some_and(|last| last.last.0 == u128::MAX)
            && ranges.windows(2).all(meet)
    }

    fn map(shards: Vec<Shard>) -> ShardMap {
        ShardMap::new(MapVersion(1), shards).expect("tiles")
    }

    #[test]
    fn at_any_time_the_shards_tile_the_key_space() {
        let map = map(lineage());
        for millis in (0..60_000).step_by(250) {
            let at = Filter::AtTime(Timestamp(millis)).choose(&map);
            let ids: Vec<_> = at.iter().map(|shard| shard.id).collect();
            assert!(tiles(at.into_iter()), "{millis}: {ids:?}");
        }
    }

    #[test]
    fn whatever_has_expired_the_rest_tiles_and_begins_with_the_oldest() {
        // Shards leave with or after their parents, in any other order.
        for (gone, oldest) in [
            (&[][..], &[0, 1][..]),
            (&[0], &[1, 2, 3]),
            (&[1], &[0, 4, 5]),
            (&[0, 1], &[2, 3, 4, 5]),
            (&[0, 1, 3], &[2, 5, 6]),
            (&[0, 1, 3, 4], &[2, 5, 6]),
        ] {
            let mut shards = lineage();
            shards.retain(|shard| !gone.contains(&shard.id.index()));
            let map = map(shards);
            for filter in [Filter::AtTrimHorizon, Filter::AtTime(Timestamp(0))] {
                let at = filter.choose(&map);
                let ids: Vec<u32> = at.iter().map(|shard| shard.id.index()).collect();
                assert_eq!(ids, oldest, "{gone:?} {filter:?}");
                assert!(tiles(at.into_iter()), "{gone:?} {filter:?}");
            }
        }
    }

    #[test]
    fn points_in_time_are_settled_by_the_first_page() {
        let shards = lineage();
        let rest: Vec<&Shard> = shards[3..5].iter().collect();
        let ids = vec![ShardId::from(3), ShardId::from(4)];
        let last = ShardId::from(2);
        for filter in [Filter::AtLatest, Filter::AtTrimHorizon, Filter::AtTime(Timestamp(1))] {
            assert_eq!(filter.onward(last, &rest), (Filter::These(ids.clone()), None));
        }
        let onward = Filter::FromTrimHorizon.onward(last, &rest);
        assert_eq!(onward, (Filter::FromTrimHorizon, Some(last.to_string())));
    }
}
