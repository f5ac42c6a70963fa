//! The conditional writes of coordinators and members. The parent module's documentation lists
//! them.
//!
//! Pure. Invariant: a write may be repeated, and may arrive late. The bounds of a shard never
//! return to an earlier value within an epoch, so a step that accepts both its old and its new
//! bounds takes effect at most once.

use serde_json::{Value, json};
use tristream_base::planted;
use tristream_proto::domain::{SequenceNumber, Shard, ShardId, ShardMap};
use tristream_router::Error;
use tristream_tables::Call;

use super::items::{Group, HEAD, Key, TABLE, member_item, number, text};

/// A member's progress in a shard: its checkpoint, and the batch that it is processing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The records with higher numbers are not done.
    pub position: SequenceNumber,
    /// The last record of the batch that is fixed, and how many records it has.
    pub upto: Option<(SequenceNumber, u32)>,
}

/// A step of a shard's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Fixes a batch, finishes one, or finishes one and fixes the next.
    Advance {
        /// The bounds that are stored.
        from: Bounds,
        /// The new ones.
        to: Bounds,
    },
    /// All records of the closed shard are done at this position.
    End(SequenceNumber),
    /// Gives up the shard. A batch that is fixed stays so.
    Release,
}

impl Step {
    pub(super) fn call(
        self,
        key: &Key,
        member: &str,
        shard: ShardId,
        epoch: u64,
    ) -> Result<Call, Error> {
        let mut values = json!({":member": text(member), ":epoch": number(epoch)});
        let mut condition = "#holder = :member AND #epoch = :epoch".to_owned();
        let update = match self {
            Step::Advance { mut from, mut to } => {
                check_advance(shard, from, to)?;
                if planted!(EffectBeforeBounds) {
                    from.upto = None;
                    to.upto = None;
                }
                let from = from.test("from", &mut values);
                let has_new = to.test("to", &mut values);
                condition += &format!(" AND ({from} OR {has_new})");
                match to.upto {
                    Some(_) => "SET #position = :to, #upto = :to_upto, #count = :to_count",
                    None => "SET #position = :to REMOVE #upto, #count",
                }
            }
            Step::End(position) => {
                values[":true"] = json!({"BOOL": true});
                let from = Bounds { position, upto: None }.test("from", &mut values);
                condition += &format!(" AND {from}");
                "SET #ended = :true REMOVE #holder"
            }
            Step::Release => "REMOVE #holder",
        };
        if planted!(OldEpochAccepted) && self != Step::Release {
            condition += " OR #epoch > :epoch";
        }
        let update = json!({"UpdateExpression": update, "ConditionExpression": condition});
        Ok(key.call("UpdateItem", &key.on(&shard.to_string(), update, &values)))
    }
}

impl Bounds {
    /// The condition that these bounds are stored. Adds its values, whose names begin with `name`.
    fn test(self, name: &str, values: &mut Value) -> String {
        values[format!(":{name}")] = text(self.position);
        let Some((upto, count)) = self.upto else {
            return format!("#position = :{name} AND attribute_not_exists(#upto)");
        };
        values[format!(":{name}_upto")] = text(upto);
        values[format!(":{name}_count")] = number(count.into());
        format!("#position = :{name} AND #upto = :{name}_upto")
    }
}

/// Refuses bounds that would change a batch that is fixed, skip records, or go back.
fn check_advance(shard: ShardId, from: Bounds, to: Bounds) -> Result<(), Error> {
    let done = from.upto.map_or(from.position, |(upto, _)| upto);
    let is_batch = |(upto, count): (SequenceNumber, u32)| {
        upto.shard == shard && upto > to.position && count > 0
    };
    if to.position == done && to != from && to.upto.is_none_or(is_batch) {
        return Ok(());
    }
    Err(Error::Invalid(format!("the new bounds of {shard} do not follow the stored ones")))
}

pub(super) fn create_table(key: &Key) -> Call {
    let attribute = |name| json!({"AttributeName": name, "AttributeType": "S"});
    let table = json!({
        "TableName": TABLE,
        "AttributeDefinitions": [attribute("group"), attribute("item")],
        "KeySchema": [
            {"AttributeName": "group", "KeyType": "HASH"},
            {"AttributeName": "item", "KeyType": "RANGE"},
        ],
        "BillingMode": "PAY_PER_REQUEST",
    });
    key.call("CreateTable", &table)
}

/// Begins the creation of a group.
pub(super) fn begin(key: &Key, instance: u64) -> Call {
    let update = json!({
        "UpdateExpression": "SET #instance = :instance",
        "ConditionExpression": "attribute_not_exists(#item)",
    });
    key.call("UpdateItem", &key.on(HEAD, update, &json!({":instance": number(instance)})))
}

/// Completes the creation of a group.
pub(super) fn complete(key: &Key, instance: u64) -> Call {
    let update = json!({
        "UpdateExpression": "SET #ready = :true",
        "ConditionExpression": "#instance = :instance",
    });
    let values = json!({":instance": number(instance), ":true": {"BOOL": true}});
    key.call("UpdateItem", &key.on(HEAD, update, &values))
}

/// Abandons the creation of a group, unless it is complete.
pub(super) fn abandon(key: &Key, instance: u64) -> Call {
    let condition = "#instance = :instance AND attribute_not_exists(#ready)";
    let delete = json!({"ConditionExpression": condition});
    key.call("DeleteItem", &key.on(HEAD, delete, &json!({":instance": number(instance)})))
}

pub(super) fn join(key: &Key, instance: u64, members: &[String]) -> Vec<Call> {
    let put = |member: &String| {
        let item = key.on(&member_item(member), json!({}), &Value::Null)["Key"].take();
        json!({"Put": {"TableName": TABLE, "Item": item}})
    };
    key.transactions(Some(instance), members.iter().map(put).collect())
}

/// The one transaction by which `taker` becomes the holder of a shard.
pub(super) fn take(
    key: &Key,
    instance: u64,
    group: &Group,
    map: &ShardMap,
    shard: &Shard,
    taker: &str,
) -> Vec<Call> {
    let lease = group.lease(shard);
    let values = json!({
        ":taker": text(taker),
        ":epoch": number(lease.epoch),
        ":one": number(1),
        ":position": text(lease.position),
        ":true": {"BOOL": true},
        ":false": {"BOOL": false},
    });
    let check = |item: String, condition: &str| json!({"ConditionCheck": key.on(&item, json!({"ConditionExpression": condition}), &values)});
    let update = json!({
        "UpdateExpression": "SET #holder = :taker, #ended = :false, \
            #position = if_not_exists(#position, :position) ADD #epoch :one",
        "ConditionExpression": match lease.epoch {
            0 => "attribute_not_exists(#item)",
            _ => "#epoch = :epoch AND #ended = :false",
        },
    });
    let mut actions = vec![
        json!({"Update": key.on(&shard.id.to_string(), update, &values)}),
        check(member_item(taker), "attribute_exists(#item)"),
    ];
    actions.extend(lease.holder.map(|it| check(member_item(&it), "attribute_not_exists(#item)")));
    // A parent that has left the map has expired.
    let parents = shard.parents.iter().filter(|parent| map.get(**parent).is_some());
    actions.extend(parents.map(|parent| check(parent.to_string(), "#ended = :true")));
    key.transactions(Some(instance), actions)
}
