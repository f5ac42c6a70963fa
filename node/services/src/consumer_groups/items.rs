//! The items of native consumer groups in the table `tristream.groups`, and the calls that read,
//! seek and delete them.
//!
//! ```text
//! group (hash key)          item (range key)       attributes
//! STREAM/INCARNATION/NAME   group                  instance, ready
//!                           member/ID              none: the item exists while the member lives
//!                           shardId-000000000007   epoch, generation, position, upto, count,
//!                                                  holder, ended
//!                           cursor                 epoch, generation, step, note: see `cursor.rs`
//! ```
//!
//! A group exists while its `group` item is `ready`. A shard without an item is unread. A stream
//! that is created again has another incarnation, and so has no groups. Pure. Must not know who
//! makes the calls.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use tristream_proto::domain::{
    Incarnation, RecordPosition, SequenceNumber, Shard, ShardId, StreamName,
};
use tristream_router::Error;
use tristream_state::metadata::{Stream, StreamStatus, View};
use tristream_tables::Call;

use crate::tables::internal_calls::GROUPS_TABLE;
pub(super) use crate::tables::internal_calls::call;

/// The table, of which each account and region has its own.
pub const TABLE: &str = GROUPS_TABLE;
/// The range key of the item that describes the group itself.
pub(super) const HEAD: &str = "group";
/// The range key of its cursor.
pub(super) const CURSOR: &str = "cursor";
const MEMBER_PREFIX: &str = "member/";
const NAME_CHARS_MAX: usize = 128;
/// Items that one transaction changes, beside the group's own item.
pub(super) const TRANSACTION_ITEMS: usize = 99;

/// Identifies a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The account of the stream and the table.
    pub account: String,
    /// Their region.
    pub region: String,
    /// The stream's name in the metadata.
    pub stream: StreamName,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The name of the group.
    pub name: String,
}

/// The items of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// A random number that distinguishes the group from earlier ones of its name. `None` after a
    /// deletion.
    pub instance: Option<u64>,
    /// Whether the group exists: it was created completely, and not deleted.
    pub is_ready: bool,
    /// The ids of the live members.
    pub members: BTreeSet<String>,
    /// The shards that have an item.
    pub leases: BTreeMap<ShardId, Lease>,
    /// Its cursor, if one was ever claimed.
    pub cursor: Option<Cursor>,
}

/// The item of a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Rises with each claim and seek.
    pub epoch: u64,
    /// Rises with each seek.
    pub generation: u64,
    /// What its owner has last stored.
    pub note: String,
}

/// The item of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The member that took the shard last, which may be dead: see [`Group::owner`].
    pub holder: Option<String>,
    /// Rises with each take and seek.
    pub epoch: u64,
    /// Rises with each seek.
    pub generation: u64,
    /// The checkpoint: the unread records begin at its `position_after()`. It need not be the
    /// number of a record.
    pub position: SequenceNumber,
    /// The last record of the batch that is fixed but not finished, and how many records that batch
    /// has.
    pub upto: Option<(SequenceNumber, u32)>,
    /// Whether the shard is closed and all its records are done.
    pub ended: bool,
}

/// Where a seek puts a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The next record is the first one at or after this position.
    At(RecordPosition),
    /// The shard, which must be closed, counts as done.
    Ended,
}

/// Checks the name of a group or the id of a member. `what` begins the error message.
pub fn check_name(what: &str, name: &str) -> Result<(), Error> {
    let is_legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    if (1..=NAME_CHARS_MAX).contains(&name.len()) && name.bytes().all(is_legal) {
        return Ok(());
    }
    let shown: String = name.chars().take(NAME_CHARS_MAX + 1).collect();
    Err(Error::Invalid(format!(
        "{what} has 1 to {NAME_CHARS_MAX} characters of a-z A-Z 0-9 _ . -, not {shown:?}"
    )))
}

impl Key {
    /// The group `name` of a stream. `home` is the cluster's own account and region.
    pub fn new(
        stream: &StreamName,
        incarnation: Incarnation,
        name: &str,
        home: (&str, &str),
    ) -> Result<Key, Error> {
        check_name("a group name", name)?;
        let (account, region) = stream.scope().unwrap_or(home);
        let account = account.to_owned();
        let region = region.to_owned();
        let name = name.to_owned();
        Ok(Key { account, region, stream: stream.clone(), incarnation, name })
    }

    /// The group to which an item of the table of this account and region belongs.
    pub(crate) fn of_item(account: &str, region: &str, item: &Value) -> Option<Key> {
        let (rest, name) = item["group"]["S"].as_str()?.rsplit_once('/')?;
        let (stream, incarnation) = rest.rsplit_once('/')?;
        let incarnation = Incarnation(incarnation.parse().ok()?);
        Key::new(&stream.parse().ok()?, incarnation, name, (account, region)).ok()
    }

    /// The group's stream, unless it is deleted or newer than the view.
    pub fn stream_in<'a>(&self, view: &'a View) -> Option<&'a Stream> {
        let stream = &**view.streams.get(&self.stream)?;
        (stream.incarnation == self.incarnation && stream.status != StreamStatus::Deleting)
            .then_some(stream)
    }

    /// The Query for the group's items, without `ExclusiveStartKey`.
    pub(super) fn query(&self) -> Value {
        let query = json!({"KeyConditionExpression": "#group = :group", "ConsistentRead": true});
        bind(query, &json!({":group": text(self.hash_key())}))
    }

    /// The transactions that move shards, to be run in order. Their holders are fenced, and their
    /// next batches get new ids. To keep each key in order, `targets` must also have the
    /// descendants of each closed shard in it.
    pub fn seek(&self, instance: u64, targets: &[(&Shard, Target)]) -> Vec<Call> {
        let mut targets = targets.to_vec();
        targets.sort_by_key(|(shard, _)| shard.id);
        let update = |(shard, target): (&Shard, Target)| {
            let at = match target {
                Target::At(position) => position,
                Target::Ended => RecordPosition::default(),
            };
            let update = json!({"UpdateExpression": "SET #position = :position, #ended = :ended \
                REMOVE #upto, #count, #holder ADD #epoch :one, #generation :one"});
            let values = json!({
                ":position": text(SequenceNumber::of_place(shard.id, shard.creation_second, at)),
                ":ended": {"BOOL": target == Target::Ended},
                ":one": number(1),
            });
            json!({"Update": self.on(&shard.id.to_string(), update, &values)})
        };
        self.transactions(Some(instance), targets.into_iter().map(update).collect())
    }

    /// The call that must precede a seek if the group has a cursor. It fences the owner.
    pub(crate) fn fence_cursor(&self, group: &Group) -> Vec<Call> {
        let update = json!({"UpdateExpression": "ADD #epoch :one, #generation :one"});
        let update = json!({"Update": self.on(CURSOR, update, &json!({":one": number(1)}))});
        self.transactions(group.instance, Vec::from_iter(group.cursor.as_ref().map(|_| update)))
    }

    /// The calls that delete the group, to be run in order. The first ends its existence, and its
    /// members stop. If the others fail, the tables' leader removes what is left.
    pub fn delete(&self, group: &Group) -> Vec<Call> {
        let head = group.instance.map(|it| self.call("DeleteItem", &self.if_instance(Some(it))));
        head.into_iter().chain(self.remove(None, group.item_names())).collect()
    }

    /// The transactions that remove items while the group's own item has this instance, or is
    /// absent.
    pub(super) fn remove(
        &self,
        instance: Option<u64>,
        items: impl Iterator<Item = String>,
    ) -> Vec<Call> {
        let delete = |item: String| json!({"Delete": self.on(&item, json!({}), &Value::Null)});
        self.transactions(instance, items.map(delete).collect())
    }

    /// Transactions of `actions`, each on the condition that the group's own item has this
    /// instance, or is absent.
    pub(super) fn transactions(&self, instance: Option<u64>, actions: Vec<Value>) -> Vec<Call> {
        let transaction = |actions: &[Value]| {
            let check = json!({"ConditionCheck": self.if_instance(instance)});
            let items: Vec<&Value> = [&check].into_iter().chain(actions).collect();
            self.call("TransactWriteItems", &json!({"TransactItems": items}))
        };
        actions.chunks(TRANSACTION_ITEMS).map(transaction).collect()
    }

    /// An action on the group's own item, on the condition that it has this instance, or is absent.
    fn if_instance(&self, instance: Option<u64>) -> Value {
        let condition = instance.map_or("attribute_not_exists(#item)", |_| "#instance = :instance");
        let values = json!({":instance": instance.map(number)});
        self.on(HEAD, json!({"ConditionExpression": condition}), &values)
    }

    /// Completes an action on an item with the key, and with the names and values that its
    /// expressions use.
    pub(super) fn on(&self, item: &str, expressions: Value, values: &Value) -> Value {
        let mut action = bind(expressions, values);
        action["Key"] = json!({"group": text(self.hash_key()), "item": text(item)});
        action
    }

    pub(super) fn call(&self, operation: &str, body: &Value) -> Call {
        call(&self.account, &self.region, operation, body)
    }

    fn hash_key(&self) -> String {
        format!("{}/{}/{}", self.stream, self.incarnation, self.name)
    }
}

impl Group {
    /// Adds an item in DynamoDB's JSON. Returns `None` if it is malformed. Unknown kinds of items
    /// are ignored.
    pub fn add(&mut self, item: &Value) -> Option<()> {
        let text = |name: &str| item[name]["S"].as_str();
        let number = |name: &str| item[name]["N"].as_str()?.parse::<u64>().ok();
        let flag = |name: &str| item[name]["BOOL"] == true;
        let name = text("item")?;
        if name == HEAD {
            self.instance = Some(number("instance")?);
            self.is_ready = flag("ready");
        } else if name == CURSOR {
            let generation = number("generation").unwrap_or(0);
            let note = text("note").unwrap_or("");
            self.cursor =
                Some(Cursor { epoch: number("epoch")?, generation, note: note.to_owned() });
        } else if let Some(member) = name.strip_prefix(MEMBER_PREFIX) {
            self.members.insert(member.to_owned());
        } else if name.starts_with("shardId-") {
            let upto = match text("upto") {
                Some(upto) => Some((upto.parse().ok()?, number("count")?.try_into().ok()?)),
                None => None,
            };
            let lease = Lease {
                holder: text("holder").map(str::to_owned),
                epoch: number("epoch")?,
                generation: number("generation").unwrap_or(0),
                position: text("position")?.parse().ok()?,
                upto,
                ended: flag("ended"),
            };
            self.leases.insert(ShardId::parse_lenient(name)?, lease);
        }
        Some(())
    }

    /// The item of a shard, or a default while the shard is unread.
    pub fn lease(&self, shard: &Shard) -> Lease {
        self.leases.get(&shard.id).cloned().unwrap_or_else(|| Lease {
            holder: None,
            epoch: 0,
            generation: 0,
            position: SequenceNumber::of_place(shard.id, shard.creation_second, Default::default()),
            upto: None,
            ended: false,
        })
    }

    /// The live member that holds a shard.
    pub fn owner(&self, shard: ShardId) -> Option<&str> {
        self.leases.get(&shard)?.holder.as_deref().filter(|it| self.members.contains(*it))
    }

    /// The range keys of the members, the shards and the cursor.
    pub(super) fn item_names(&self) -> impl Iterator<Item = String> {
        let members = self.members.iter().map(|member| member_item(member));
        let cursor = self.cursor.as_ref().map(|_| CURSOR.to_owned());
        members.chain(self.leases.keys().map(ShardId::to_string)).chain(cursor)
    }
}

/// The range key of a member's item.
pub(super) fn member_item(member: &str) -> String {
    format!("{MEMBER_PREFIX}{member}")
}

/// Adds the table to a request, and the placeholders of its expressions: `#name` stands for the
/// attribute `name`, and `:name` is looked up in `values`. DynamoDB refuses placeholders that are
/// not used.
pub(super) fn bind(mut request: Value, values: &Value) -> Value {
    let mut names = Map::new();
    let mut used = Map::new();
    let expressions = request.as_object().into_iter().flatten().filter_map(|(_, it)| it.as_str());
    for word in expressions.flat_map(|it| it.split([' ', ',', '(', ')'])) {
        if let Some(name) = word.strip_prefix('#') {
            names.insert(word.to_owned(), name.into());
        } else if word.starts_with(':') {
            used.insert(word.to_owned(), values[word].clone());
        }
    }
    for (field, map) in [("ExpressionAttributeNames", names), ("ExpressionAttributeValues", used)] {
        if !map.is_empty() {
            request[field] = map.into();
        }
    }
    request["TableName"] = TABLE.into();
    request
}

pub(super) fn text(value: impl ToString) -> Value {
    json!({"S": value.to_string()})
}

pub(super) fn number(value: u64) -> Value {
    json!({"N": value.to_string()})
}
