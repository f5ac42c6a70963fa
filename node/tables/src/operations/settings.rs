//! The settings of a table that have their own operations: time to live, tags and continuous
//! backups. Also DescribeLimits.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tristream_aws::validate::Text;

use super::definition::ATTRIBUTE_NAME;
use crate::error::{Error, Result};
use crate::input::{TableName, body, check, required};
use crate::layout::{self, Table, Tags};
use crate::response::Json;
use crate::{Call, Draft, Request, Rows, store};

const TAGS_MAX: usize = 50;
const RECOVERY_DAYS_MAX: i64 = 35;

/// An input that only names a table.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Named {
    pub table_name: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UpdateTimeToLive {
    table_name: Option<String>,
    time_to_live_specification: TimeToLive,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct TimeToLive {
    enabled: bool,
    attribute_name: String,
}

pub(crate) fn update_time_to_live(call: &Call) -> Result<Request> {
    let UpdateTimeToLive { table_name, time_to_live_specification: wanted } = body(call)?;
    let name = TableName::to_write(call, table_name)?;
    let path = "timeToLiveSpecification.attributeName";
    check(|checks| checks.text(path, Some(&wanted.attribute_name), ATTRIBUTE_NAME))?;
    Ok(Request::writing(move |rows, _| {
        let mut table = name.load(rows)?;
        match (&table.expiry_attribute, wanted.enabled) {
            (Some(active), _) if *active != wanted.attribute_name => {
                return Err(Error::invalid(format!(
                    "TimeToLive is active on a different AttributeName: current AttributeName \
                     is {active}"
                )));
            }
            (Some(_), true) => return Err(Error::invalid("TimeToLive is already enabled")),
            (None, false) => return Err(Error::invalid("TimeToLive is already disabled")),
            _ => {}
        }
        table.expiry_attribute = Some(wanted.attribute_name.clone());
        store::set_expiry_rows(rows, &table, wanted.enabled)?;
        table.expiry_attribute.take_if(|_| !wanted.enabled);
        store::save_table(rows, &table);
        Ok(Json::new().with("TimeToLiveSpecification", &wanted))
    }))
}

pub(crate) fn describe_time_to_live(call: &Call) -> Result<Request> {
    let name = TableName::to_read(call, body::<Named>(call)?.table_name)?;
    Ok(Request::reading(move |rows| {
        let description = match name.load(rows)?.expiry_attribute {
            Some(name) => json!({"TimeToLiveStatus": "ENABLED", "AttributeName": name}),
            None => json!({"TimeToLiveStatus": "DISABLED"}),
        };
        Ok(Json::new().with("TimeToLiveDescription", description))
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UpdateBackups {
    table_name: Option<String>,
    point_in_time_recovery_specification: Recovery,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Recovery {
    point_in_time_recovery_enabled: bool,
    recovery_period_in_days: Option<i64>,
}

pub(crate) fn update_backups(call: &Call) -> Result<Request> {
    let UpdateBackups { table_name, point_in_time_recovery_specification: wanted } = body(call)?;
    let name = TableName::to_write(call, table_name)?;
    let days = wanted.recovery_period_in_days;
    let path = "pointInTimeRecoverySpecification.recoveryPeriodInDays";
    check(|checks| checks.integer(path, days, 1, RECOVERY_DAYS_MAX))?;
    let days = wanted.point_in_time_recovery_enabled.then(|| days.unwrap_or(RECOVERY_DAYS_MAX));
    Ok(Request::writing(move |rows, _| {
        let table = Table { recovery_days: days, ..table_for_backups(rows, &name)? };
        store::save_table(rows, &table);
        Ok(backups())
    }))
}

pub(crate) fn describe_backups(call: &Call) -> Result<Request> {
    let name = TableName::to_read(call, body::<Named>(call)?.table_name)?;
    Ok(Request::reading(move |rows| table_for_backups(rows, &name).map(|_| backups())))
}

/// These two operations have their own exception for a missing table.
fn table_for_backups(rows: &Draft<'_>, name: &TableName) -> Result<Table> {
    store::table(rows, &name.key)?.ok_or_else(|| {
        Error::named("TableNotFoundException", format!("Table not found: {}", name.name))
    })
}

/// A table cannot be restored to a point in time, whatever was requested.
fn backups() -> Json {
    let recovery = json!({"PointInTimeRecoveryStatus": "DISABLED"});
    let description =
        json!({"ContinuousBackupsStatus": "ENABLED", "PointInTimeRecoveryDescription": recovery});
    Json::new().with("ContinuousBackupsDescription", description)
}

/// Returns DynamoDB's default quotas. Capacity is not enforced.
pub(crate) fn describe_limits(call: &Call) -> Result<Request> {
    body::<Named>(call)?;
    Ok(Request::reading(|_| {
        Ok(Json::new()
            .with("AccountMaxReadCapacityUnits", 80_000)
            .with("AccountMaxWriteCapacityUnits", 80_000)
            .with("TableMaxReadCapacityUnits", 40_000)
            .with("TableMaxWriteCapacityUnits", 40_000))
    }))
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Tag {
    key: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tagging {
    resource_arn: String,
    tags: Option<Vec<Tag>>,
    tag_keys: Option<Vec<String>>,
}

impl Tagging {
    fn arn(&self) -> Result<Option<String>> {
        if !self.resource_arn.starts_with("arn:") {
            return Err(Error::invalid(format!("Invalid TableArn: {}", self.resource_arn)));
        }
        Ok(Some(self.resource_arn.clone()))
    }
}

pub(crate) fn tag(call: &Call) -> Result<Request> {
    let input: Tagging = body(call)?;
    let name = TableName::to_write(call, input.arn()?)?;
    let tags = checked_tags(required("tags", input.tags)?)?;
    Ok(Request::writing(move |rows, _| {
        let table = name.load(rows)?;
        change_tags(rows, &table, |all| all.extend(tags.clone())).map(|()| Json::new())
    }))
}

pub(crate) fn untag(call: &Call) -> Result<Request> {
    let input: Tagging = body(call)?;
    let name = TableName::to_write(call, input.arn()?)?;
    let keys = required("tagKeys", input.tag_keys)?;
    Ok(Request::writing(move |rows, _| {
        let table = name.load(rows)?;
        change_tags(rows, &table, |all| all.retain(|key, _| !keys.contains(key)))?;
        Ok(Json::new())
    }))
}

pub(crate) fn list_tags(call: &Call) -> Result<Request> {
    let name = TableName::to_read(call, body::<Tagging>(call)?.arn()?)?;
    Ok(Request::reading(move |rows| {
        let tags = load_tags(rows, &name.load(rows)?)?.into_iter();
        let tags: Vec<_> = tags.map(|(key, value)| Tag { key, value }).collect();
        Ok(Json::new().with("Tags", tags))
    }))
}

pub(super) fn checked_tags(tags: Vec<Tag>) -> Result<BTreeMap<String, String>> {
    check(|checks| {
        for tag in &tags {
            checks.text("tags.key", Some(&tag.key), Text::new(1, 128));
            checks.text("tags.value", Some(&tag.value), Text::new(0, 256));
        }
    })?;
    Ok(tags.into_iter().map(|tag| (tag.key, tag.value)).collect())
}

fn load_tags(rows: &Draft<'_>, table: &Table) -> Result<BTreeMap<String, String>> {
    let row = rows.get(&layout::tags_key(table.id))?.unwrap_or_default();
    Ok(Tags::decode(row).map_err(|_| layout::damaged())?.tags)
}

pub(super) fn change_tags(
    rows: &mut Draft<'_>,
    table: &Table,
    change: impl FnOnce(&mut BTreeMap<String, String>),
) -> Result<()> {
    let mut tags = load_tags(rows, table)?;
    change(&mut tags);
    match tags.len() {
        0 => rows.delete(layout::tags_key(table.id)),
        1..=TAGS_MAX => rows.put(layout::tags_key(table.id), Tags { tags }.encode_to_vec()),
        _ => return Err(Error::parameter(format!("A table can have at most {TAGS_MAX} tags"))),
    }
    Ok(())
}
