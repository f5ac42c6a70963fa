//! Attributes rows to tables, so that the caller can share a limited space among them. Must not
//! know the limits.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::input::RESERVED_PREFIX;
use crate::layout::{self, Table};
use crate::{Changes, Draft, Rows, store};

/// The bytes of the rows of each table and index, by its id.
#[derive(Debug, Default)]
pub struct Sizes(BTreeMap<u64, u64>);

/// The space that a table takes.
#[derive(Debug)]
pub struct Usage {
    /// The table's name, account and region, for an operator.
    pub table: String,
    /// Whether the cluster itself keeps the table.
    pub is_internal: bool,
    /// The size of its items and indexes.
    pub bytes: u64,
}

impl Sizes {
    /// Notes that the size of a row has changed.
    pub fn change(&mut self, key: &[u8], before: u64, after: u64) {
        let Some(id) = layout::owner(key) else { return };
        match (self.0.get(&id).unwrap_or(&0) + after).saturating_sub(before) {
            0 => self.0.remove(&id),
            bytes => self.0.insert(id, bytes),
        };
    }

    /// The existing tables to which `changes` belong. A row of an index changes only with an item
    /// or with its table.
    pub fn changed(&self, rows: &Draft<'_>, changes: &Changes) -> io::Result<Vec<Usage>> {
        let is_table = |key: &&bytes::Bytes| key.starts_with(layout::TABLES);
        let mut keys: BTreeSet<_> = changes.keys().filter(is_table).cloned().collect();
        for id in BTreeSet::from_iter(changes.keys().filter_map(|key| layout::owner(key))) {
            keys.extend(rows.get(&layout::table_by_id_key(id))?);
        }
        let tables = keys.iter().filter_map(|key| store::table(rows, key).transpose());
        tables.map(|table| Ok(self.usage(&table?))).collect()
    }

    /// The table that takes the most space.
    pub fn largest(&self, rows: &Draft<'_>) -> io::Result<Option<Usage>> {
        let all = store::with_prefix(rows, layout::TABLES)
            .map(|row| Ok(self.usage(&layout::decode_table(&row?.1)?)));
        Ok(all.collect::<io::Result<Vec<_>>>()?.into_iter().max_by_key(|usage| usage.bytes))
    }

    fn usage(&self, Table { id, name, account, region, indexes, .. }: &Table) -> Usage {
        let ids = indexes.iter().map(|index| &index.id).chain([id]);
        Usage {
            table: format!("{name} (account {account}, {region})"),
            is_internal: name.starts_with(RESERVED_PREFIX),
            bytes: ids.filter_map(|id| self.0.get(id)).sum(),
        }
    }
}
