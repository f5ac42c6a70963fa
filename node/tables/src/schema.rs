//! What a table's definition implies for an item: its key, its rows in the indexes, and when it
//! expires.

use tristream_aws::partition;

use crate::error::{Error, Result};
use crate::layout::{self, Index, KeyAttribute, Table};
use crate::value::{Item, Value};

/// The most bytes of a partition key and of a sort key.
const KEY_BYTES_MAX: [usize; 2] = [2048, 1024];

impl Table {
    pub(crate) fn arn(&self) -> String {
        let Table { account, region, name, .. } = self;
        format!("arn:{}:dynamodb:{region}:{account}:table/{name}", partition::of(region))
    }

    /// The attributes that identify an item in the table or in one of its indexes, in the order of
    /// the row's key.
    pub(crate) fn key_attributes<'a>(
        &'a self,
        index: Option<&'a Index>,
    ) -> impl Iterator<Item = &'a KeyAttribute> {
        index.into_iter().flat_map(|index| &index.keys).chain(&self.keys)
    }

    pub(crate) fn is_key(&self, index: Option<&Index>, name: &str) -> bool {
        self.key_attributes(index).any(|key| key.name == name)
    }

    /// The key of the row that a `Key` parameter names. It must have the key attributes and no
    /// others.
    pub(crate) fn row_of_key(&self, index: Option<&Index>, key: &Item) -> Result<Vec<u8>> {
        let fits = |own: &KeyAttribute| key.get(&own.name).is_some_and(|v| v.kind() == own.kind);
        if !self.key_attributes(index).all(fits) || !key.keys().all(|n| self.is_key(index, n)) {
            return Err(Error::invalid("The provided key element does not match the schema"));
        }
        self.row_of_item(index, key)
    }

    /// The key of an item's row in the table or in an index.
    pub(crate) fn row_of_item(&self, index: Option<&Index>, item: &Item) -> Result<Vec<u8>> {
        let mut row = Vec::new();
        let own = index.into_iter().flat_map(|index| index.keys.iter().enumerate());
        for (position, key) in own.chain(self.keys.iter().enumerate()) {
            let Some(value) = item.get(&key.name) else {
                return Err(Error::parameter(format!("Missing the key {} in the item", key.name)));
            };
            key.check(position, value)?;
            if row.is_empty() {
                row = layout::partition_prefix(index.map_or(self.id, |index| index.id), value);
            } else {
                layout::push_key(&mut row, value);
            }
        }
        Ok(row)
    }

    /// An item's row in an index. An item without valid values for the index's keys has none.
    pub(crate) fn index_row(&self, index: &Index, item: &Item) -> Option<(Vec<u8>, Vec<u8>)> {
        let key = self.row_of_item(Some(index), item).ok()?;
        let projected = item.iter().filter(|(name, _)| {
            index.projects_all || self.is_key(Some(index), name) || index.included.contains(name)
        });
        Some((key, layout::encode_item(projected)))
    }

    /// Refuses a write that gives an index's key an invalid value. Values that are older than the
    /// index may stay.
    pub(crate) fn check_index_keys(&self, old: Option<&Item>, new: &Item) -> Result<()> {
        for index in &self.indexes {
            for (position, key @ KeyAttribute { name, kind }) in index.keys.iter().enumerate() {
                let before = old.and_then(|old| old.get(name));
                let Some(value) = new.get(name).filter(|v| Some(*v) != before) else { continue };
                if value.kind() != kind {
                    return Err(Error::parameter(format!(
                        "Type mismatch for Index Key {name} Expected: {kind} Actual: {} \
                         IndexName: {}",
                        value.kind(),
                        index.name
                    )));
                }
                key.check(position, value)?;
            }
        }
        Ok(())
    }

    /// The key of an item's expiry row, if it has a time to live.
    pub(crate) fn expiry_row(&self, row: &[u8], item: &Item) -> Option<Vec<u8>> {
        let Value::N(seconds) = item.get(self.expiry_attribute.as_ref()?)? else { return None };
        Some(layout::expiry_key(seconds.whole()?, row))
    }
}

impl KeyAttribute {
    /// Checks a value of the partition key (position 0) or the sort key (position 1).
    pub(crate) fn check(&self, position: usize, value: &Value) -> Result<()> {
        let name = &self.name;
        let expected = &self.kind;
        let actual = value.kind();
        if actual != expected {
            return Err(Error::parameter(format!(
                "Type mismatch for key {name} expected: {expected} actual: {actual}"
            )));
        }
        match (value.size(), position) {
            (0, _) => Err(Error::invalid(format!(
                "One or more parameter values are not valid. The AttributeValue for a key \
                 attribute cannot contain an empty {} value. Key: {name}",
                if actual == "S" { "string" } else { "binary" }
            ))),
            (size, _) if size <= KEY_BYTES_MAX[position] => Ok(()),
            (_, 0) => Err(Error::parameter(
                "Size of hashkey has exceeded the maximum size limit of 2048 bytes",
            )),
            _ => Err(Error::parameter(
                "Aggregated size of all range keys has exceeded the size limit of 1024 bytes",
            )),
        }
    }
}
