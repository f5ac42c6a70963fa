//! Reads the tags that are not in the metadata: those of jobs and tables.
//!
//! Invariant: the read is linearizable, and a failed read is never mistaken for a resource without
//! tags.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tristream_boxed::boxed;
use tristream_router::Error;

use super::Resource;
use crate::tables::Tables;
use crate::tables::{internal_calls, job_table};

/// The tags of a job or a table. An index has those of its table, and anything else has none.
#[boxed]
pub async fn stored_tags(
    tables: &Tables,
    resource: &Resource,
) -> Result<BTreeMap<String, String>, Error> {
    let Resource::Other(arn) = resource else { return Ok(BTreeMap::new()) };
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        [_, _, service, _, _, name]
            if matches!(service, "firehose" | "lambda") || name.starts_with("channel/") =>
        {
            Ok(job_table::get(tables, arn).await?.map(|job| job.tags).unwrap_or_default())
        }
        [_, _, "dynamodb", region, account, _]
            if tables.router.view().tables.is_some()
                || tables.router.confirmed_view().await?.tables.is_some() =>
        {
            let table = json!({"ResourceArn": Vec::from_iter(arn.split('/').take(2)).join("/")});
            let call = internal_calls::call(account, region, "ListTagsOfResource", &table);
            let listed = internal_calls::run(tables, call).await?.unwrap_or_default();
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let tags = listed["Tags"].as_array().into_iter().flatten();
            Ok(tags.map(|tag| (text(&tag["Key"]), text(&tag["Value"]))).collect())
        }
        _ => Ok(BTreeMap::new()),
    }
}
