//! Lets DuckDB say which columns a query uses.
//!
//! A column is used if the query names it, and DuckDB's plan reads it. The plan alone would count
//! every column under `*`, and the names alone would count an alias.

use std::collections::BTreeSet;
use std::fs::{self, File};

use anyhow::Context;
use serde_json::Value;

use super::{DuckDb, literal, without_ending};
use crate::column::Column;
use crate::columns::Columns;
use crate::spool::Spool;

/// What a query does with the table `records`.
pub(super) struct Usage<'a> {
    /// The columns of fields that it uses, by their numbers.
    pub(super) columns: Vec<(usize, &'a Column)>,
    /// It names `_data` or `_data_base64`.
    pub(super) looks_at_data: bool,
}

impl DuckDb {
    pub(super) async fn usage<'a>(
        &self,
        spool: &'a Spool,
        query: &str,
    ) -> anyhow::Result<Usage<'a>> {
        let tree_path = spool.path("tree.json");
        let plan_path = spool.path("plan.json");
        let statements = format!(
            "COPY (SELECT json_serialize_sql({}) AS tree) TO {} (FORMAT json);\n\
             EXPLAIN (FORMAT json) SELECT * FROM (\n{}\n);",
            literal(query),
            literal(&tree_path),
            without_ending(query),
        );

        // There is no plan of several statements, or of a query that a column of JSON makes
        // invalid.
        let plan = File::create(&plan_path).context("cannot create a file")?;
        let planned = self.run(spool, &statements, plan.into()).await;
        let plan = if planned.is_ok() { Some(fs::read_to_string(&plan_path)?) } else { None };
        let tree = fs::read(&tree_path).context("DuckDB wrote no syntax tree");
        let tree = tree.map_err(|missing| planned.err().unwrap_or(missing))?;

        let named = named_columns(&tree, &spool.columns);
        let is_named = |name: &str| match &named {
            Some(named) => named.contains(&name.to_ascii_lowercase()),
            None => spool.columns.is_word(name),
        };
        let is_read = |number: usize| {
            let member = format!("c{number}");
            let is_boundary = |letter: char| !letter.is_ascii_alphanumeric();
            plan.as_ref().is_none_or(|plan| plan.split(is_boundary).any(|word| word == member))
        };

        let mut columns = Vec::from_iter(spool.columns.possibly_used());
        columns.retain(|(number, column)| is_named(&column.name) && is_read(*number));
        let looks_at_data = ["_data", "_data_base64"].into_iter().any(|name| {
            // `COLUMNS(...)` counts as naming every column, but is hardly meant for these.
            is_named(name) && spool.columns.is_word(name)
        });
        Ok(Usage { columns, looks_at_data })
    }
}

/// The columns that a query names, in lower case. `None` for a statement such as PIVOT, whose
/// syntax tree DuckDB does not show.
fn named_columns(tree: &[u8], columns: &Columns) -> Option<BTreeSet<String>> {
    let tree: Value = serde_json::from_slice(tree).ok()?;
    if tree["tree"]["error"] != false {
        return None;
    }

    let mut named = BTreeSet::new();
    collect_columns(&tree, columns, &mut named);
    Some(named)
}

/// Adds the columns that a part of DuckDB's syntax tree refers to.
fn collect_columns(tree: &Value, columns: &Columns, named: &mut BTreeSet<String>) {
    let names = |key: &str| {
        let names = tree[key].as_array().into_iter().flatten().filter_map(Value::as_str);
        names.map(str::to_ascii_lowercase)
    };
    // A column may follow the name of a table, and its members may follow it.
    named.extend(names("column_names").find(|name| columns.has_name(name)));
    named.extend(names("using_columns"));

    // An operand `COLUMNS(...)` may stand for any column. Selected by itself, it is like `*`.
    let has_pattern = |(key, part): (&String, &Value)| key != "select_list" && is_pattern(part);
    if tree.as_object().into_iter().flatten().any(has_pattern) {
        named.extend(columns.names().cloned());
    }

    let members = tree.as_object().into_iter().flat_map(|members| members.values());
    for part in members.chain(tree.as_array().into_iter().flatten()) {
        collect_columns(part, columns, named);
    }
}

/// Whether a part of the syntax tree is `COLUMNS(...)`, or a list that has one.
fn is_pattern(part: &Value) -> bool {
    let is_star = part["class"] == "STAR" && part["columns"] == true;
    is_star || part.as_array().is_some_and(|list| list.iter().any(is_pattern))
}
