//! Query and Scan. Both read one page from a range of rows of a table or an index.

use std::ops::Range;

use super::PAGE_BYTES_MAX;
use super::key_condition::KeyCondition;
use super::members::Members;
use crate::capacity::Consumed;
use crate::error::{Error, Result};
use crate::expression::{Condition, Projection};
use crate::input::{NAME, TableName, body, check};
use crate::layout::{self, Index, Table};
use crate::response::Json;
use crate::value::{Item, item_size};
use crate::{Call, Direction, Draft, Request, Rows};

const SEGMENTS_MAX: i64 = 1_000_000;

struct Page {
    table: TableName,
    index: Option<String>,
    source: Source,
    direction: Direction,
    start: Option<Item>,
    limit: Option<i64>,
    filter: Option<Condition>,
    projection: Option<Projection>,
    select: Option<String>,
    is_consistent: bool,
    rate: f64,
    consumed: Consumed,
}

enum Source {
    Query(KeyCondition),
    Scan { segment: u32, total: u32 },
}

pub(crate) fn query(call: &Call) -> Result<Request> {
    Page::new(call, true).map(|page| Request::reading(move |rows| page.read(rows)))
}

pub(crate) fn scan(call: &Call) -> Result<Request> {
    Page::new(call, false).map(|page| Request::reading(move |rows| page.read(rows)))
}

impl Page {
    fn new(call: &Call, is_query: bool) -> Result<Page> {
        let mut members: Members = body(call)?;
        let table = TableName::to_read(call, members.table_name.take())?;
        let (filter, projection, keys) = members.trees(|trees| {
            let filter = trees.filter(is_query)?;
            let projection = trees.projection()?;
            Ok((filter, projection, if is_query { trees.key_condition()? } else { None }))
        })?;
        check_choices(&members, projection.is_some())?;

        let source = match keys {
            Some(keys) => Source::Query(KeyCondition::new(keys)?),
            None if is_query => {
                return Err(Error::invalid(
                    "Either the KeyConditions or KeyConditionExpression parameter must be \
                     specified in the request.",
                ));
            }
            None => segment(members.segment, members.total_segments)?,
        };

        let is_backward = is_query && members.scan_index_forward == Some(false);
        Ok(Page {
            table,
            source,
            filter,
            projection,
            direction: if is_backward { Direction::Backward } else { Direction::Forward },
            is_consistent: members.consistent_read == Some(true),
            rate: members.read_rate(),
            consumed: members.consumed()?,
            index: members.index_name,
            start: members.exclusive_start_key,
            limit: members.limit,
            select: members.select,
        })
    }

    fn read(&self, rows: &Draft<'_>) -> Result<Json> {
        let table = self.table.load_for_items(rows)?;
        let index = self.index.as_deref().map(|name| self.index(&table, name)).transpose()?;
        let range = self.range(&table, index)?;

        let mut items = Vec::new();
        let mut scanned = 0;
        let mut bytes = 0;
        let mut last = None;
        for row in rows.scan(&range.start, &range.end, self.direction) {
            let item = layout::decode_item(&row?.1)?;
            scanned += 1;
            bytes += item_size(&item);
            // As in DynamoDB, a full page has a last key even if no item follows.
            if Some(scanned) == self.limit || bytes >= PAGE_BYTES_MAX {
                let mut key = item.clone();
                key.retain(|name, _| table.is_key(index, name));
                last = Some(key);
            }
            if self.filter.as_ref().is_none_or(|filter| filter.holds(&item)) {
                items.push(self.projection.as_ref().map(|p| p.apply(&item)).unwrap_or(item));
            }
            if last.is_some() {
                break;
            }
        }

        let mut consumed = self.consumed.clone();
        consumed.read(&self.table.given, self.index.as_deref(), bytes, self.rate);
        let only_counts = self.select.as_deref() == Some("COUNT");
        let output = Json::new()
            .with_some("Items", if only_counts { None } else { Some(&items) })
            .with("Count", items.len())
            .with("ScannedCount", scanned)
            .with_some("LastEvaluatedKey", last);
        Ok(consumed.report_one(output))
    }

    fn index<'a>(&self, table: &'a Table, name: &str) -> Result<&'a Index> {
        match table.indexes.iter().find(|index| index.name == name) {
            None => {
                Err(Error::invalid(format!("The table does not have the specified index: {name}")))
            }
            Some(_) if self.is_consistent => Err(Error::invalid(
                "Consistent reads are not supported on global secondary indexes",
            )),
            Some(index)
                if !index.projects_all && self.select.as_deref() == Some("ALL_ATTRIBUTES") =>
            {
                Err(Error::parameter(format!(
                    "Select type ALL_ATTRIBUTES is not supported for global secondary index \
                     {name} because its projection type is not ALL"
                )))
            }
            Some(index) => Ok(index),
        }
    }

    /// The rows that remain after the `ExclusiveStartKey`.
    fn range(&self, table: &Table, index: Option<&Index>) -> Result<Range<Vec<u8>>> {
        let (id, keys) = index.map_or((table.id, &table.keys), |index| (index.id, &index.keys));
        let (range, outside) = match self.source {
            Source::Query(ref condition) => {
                let is_filtered = |name| self.filter.as_ref().is_some_and(|f| f.mentions(name));
                if let Some(key) = keys.iter().find(|key| is_filtered(&key.name)) {
                    return Err(Error::invalid(format!(
                        "Filter Expression can only contain non-primary key attributes: Primary \
                         key attribute: {}",
                        key.name
                    )));
                }
                let outside = "is outside query boundaries based on provided conditions";
                (condition.range(id, keys)?, outside)
            }
            Source::Scan { segment, total } => {
                let start = |segment| layout::segment_start(id, segment, total);
                (start(segment)..start(segment + 1), "does not map to the provided segment")
            }
        };
        let Some(start) = &self.start else { return Ok(range) };
        let refuse = |why: &str| Error::invalid(format!("The provided starting key {why}"));
        let row = table.row_of_key(index, start).map_err(|error| match error {
            Error::Invalid(why) => refuse(&format!("is invalid: {why}")),
            other => other,
        })?;
        match self.direction {
            _ if !range.contains(&row) => Err(refuse(outside)),
            Direction::Forward => Ok(layout::after_prefix(&row)..range.end),
            Direction::Backward => Ok(range.start..row),
        }
    }
}

fn check_choices(members: &Members, has_projection: bool) -> Result<()> {
    let select = members.select.as_deref();
    check(|checks| {
        let choices =
            ["SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"];
        checks.one_of("select", select, &choices);
        checks.text("indexName", members.index_name.as_deref(), NAME);
        checks.integer("limit", members.limit, 1, i32::MAX.into());
    })?;
    let projection = "the AttributesToGet or ProjectionExpression when choosing to get";
    Err(Error::invalid(match (select, has_projection) {
        (Some("SPECIFIC_ATTRIBUTES"), true) => return Ok(()),
        (Some(select @ "SPECIFIC_ATTRIBUTES"), _) => format!("Must specify {projection} {select}"),
        (Some(select), true) => format!("Cannot specify {projection} {select}"),
        (Some(select @ "ALL_PROJECTED_ATTRIBUTES"), _) if members.index_name.is_none() => {
            format!("{select} can be used only when Querying using an IndexName")
        }
        _ => return Ok(()),
    }))
}

fn segment(segment: Option<i64>, total: Option<i64>) -> Result<Source> {
    check(|checks| {
        checks.integer("segment", segment, 0, SEGMENTS_MAX - 1);
        checks.integer("totalSegments", total, 1, SEGMENTS_MAX);
    })?;
    let needs = |absent: &str, present: &str| {
        Err(Error::invalid(format!(
            "The {absent} parameter is required but was not present in the request when \
             parameter {present} is present"
        )))
    };
    match (segment, total) {
        (None, None) => Ok(Source::Scan { segment: 0, total: 1 }),
        (None, Some(_)) => needs("Segment", "TotalSegments"),
        (Some(_), None) => needs("TotalSegments", "Segment"),
        (Some(segment), Some(total)) if segment >= total => Err(Error::invalid(format!(
            "The Segment parameter is zero-based and must be less than parameter TotalSegments: \
             Segment: {segment} is not less than TotalSegments: {total}"
        ))),
        (Some(segment), Some(total)) => {
            Ok(Source::Scan { segment: segment as u32, total: total as u32 })
        }
    }
}
