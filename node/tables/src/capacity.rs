//! The capacity units that DynamoDB would charge for a request. They are reported and never
//! enforced.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::error::Result;
use crate::input::one_of;
use crate::response::Json;

const READ_UNIT_BYTES: usize = 4096;
const WRITE_UNIT_BYTES: usize = 1024;

/// The units of a request so far.
#[derive(Clone)]
pub(crate) struct Consumed {
    is_wanted: bool,
    lists_indexes: bool,
    /// The units of each table itself, and of each of its indexes.
    tables: BTreeMap<String, (f64, BTreeMap<String, f64>)>,
}

impl Consumed {
    /// No units yet, for this `ReturnConsumedCapacity`.
    pub(crate) fn new(mode: Option<&str>) -> Result<Consumed> {
        one_of("returnConsumedCapacity", mode, &["INDEXES", "TOTAL", "NONE"])?;
        let is_wanted = mode.is_some_and(|mode| mode != "NONE");
        Ok(Consumed { is_wanted, lists_indexes: mode == Some("INDEXES"), tables: BTreeMap::new() })
    }

    /// `rate` is 0.5 for an eventually consistent read, 1 for a consistent one and 2 in a
    /// transaction.
    pub(crate) fn read(&mut self, table: &str, index: Option<&str>, bytes: usize, rate: f64) {
        self.add(table, index, bytes.div_ceil(READ_UNIT_BYTES).max(1) as f64 * rate);
    }

    /// `rate` is 2 for an item in a transaction and 1 otherwise.
    pub(crate) fn write(&mut self, table: &str, index: Option<&str>, bytes: usize, rate: f64) {
        self.add(table, index, bytes.div_ceil(WRITE_UNIT_BYTES).max(1) as f64 * rate);
    }

    fn add(&mut self, table: &str, index: Option<&str>, units: f64) {
        if self.is_wanted {
            let (own, indexes) = self.tables.entry(table.to_owned()).or_default();
            *index.map_or(own, |index| indexes.entry(index.to_owned()).or_default()) += units;
        }
    }

    /// Adds `ConsumedCapacity` to the output of an operation on one table.
    pub(crate) fn report_one(&self, output: Json) -> Json {
        output.with_some("ConsumedCapacity", self.reports().next())
    }

    /// Adds `ConsumedCapacity` to the output of a batch or a transaction.
    pub(crate) fn report_all(&self, output: Json) -> Json {
        let reports = self.is_wanted.then(|| self.reports().collect::<Vec<_>>());
        output.with_some("ConsumedCapacity", reports)
    }

    fn reports(&self) -> impl Iterator<Item = Value> {
        self.tables.iter().map(|(table, (own, indexes))| {
            let total = own + indexes.values().sum::<f64>();
            let mut report = json!({"TableName": table, "CapacityUnits": total});
            if self.lists_indexes {
                report["Table"] = json!({"CapacityUnits": own});
                for (index, units) in indexes {
                    report["GlobalSecondaryIndexes"][index] = json!({"CapacityUnits": units});
                }
            }
            report
        })
    }
}
