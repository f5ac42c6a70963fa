//! Spreads nested JSON over the leaf columns of a Parquet schema, with definition and repetition
//! levels. Pure.
//!
//! Invariant: a rejected record leaves nothing behind.

use std::collections::BTreeMap;
use std::ops::Range;

use tristream_jobs::delivery::Parquet;
use tristream_jobs::json::{Json, Kind, quote};
use tristream_jobs::value::{Cell, Type as Rule};

use super::Column;
use crate::firehose::rows::{Keys, fit, refusal};

/// An array of empty objects becomes many cells.
const RECORD_CELLS_MAX: usize = 1 << 22;

/// Collects the rows of a row group.
pub(super) struct Shredder<'a> {
    keys: Keys,
    nodes: Vec<Node<'a>>,
    pub(super) leaves: Vec<Vec<(Levels, Cell)>>,
}

/// The place of a value.
#[derive(Clone, Copy, Default)]
pub(super) struct Levels {
    pub(super) definition: i16,
    pub(super) repetition: i16,
    /// The number of lists and maps around it.
    depth: i16,
}

struct Node<'a> {
    column: &'a Column,
    rule: &'a Rule,
    leaves: Range<usize>,
    children: Vec<Node<'a>>,
    /// The members of a struct.
    keys: Keys,
}

/// The cells of a record, each with its leaf column.
type Cells = Vec<(usize, Levels, Cell)>;

impl<'a> Shredder<'a> {
    pub(super) fn new(form: &Parquet, columns: &'a [Column]) -> Shredder<'a> {
        let mut count = 0;
        let nodes = columns.iter().map(|it| Node::new(form, it, &it.rule, &mut count)).collect();
        let keys = keys(form, columns.iter().map(|it| &it.name));
        Shredder { keys, nodes, leaves: vec![Vec::new(); count] }
    }

    /// Adds the rows of a record, and returns the number of their cells.
    pub(super) fn add(&mut self, data: &[u8]) -> Result<usize, String> {
        let mut cells = Cells::with_capacity(self.leaves.len());
        for row in Json::objects(data)? {
            for (node, value) in self.nodes.iter().zip(self.keys.pick(row)?) {
                node.add(value.unwrap_or(Json::NULL), Levels::default(), &mut cells)?;
            }
        }
        let count = cells.len();
        cells.into_iter().for_each(|(leaf, levels, cell)| self.leaves[leaf].push((levels, cell)));
        Ok(count)
    }
}

impl<'a> Node<'a> {
    fn new(form: &Parquet, column: &'a Column, rule: &'a Rule, count: &mut usize) -> Node<'a> {
        let (names, inner): (Vec<&String>, Vec<&Rule>) = match rule {
            Rule::List(item) => (Vec::new(), vec![item]),
            Rule::Map(pair) => (Vec::new(), vec![&pair.0, &pair.1]),
            Rule::Struct(members) => members.iter().map(|it| (&it.0, &it.1)).unzip(),
            _ => Default::default(),
        };
        let first = *count;
        *count += usize::from(inner.is_empty());
        let children = inner.into_iter().map(|it| Node::new(form, column, it, count)).collect();
        Node { column, rule, leaves: first..*count, children, keys: keys(form, names.into_iter()) }
    }

    fn add(&self, value: Json<'_>, at: Levels, cells: &mut Cells) -> Result<(), String> {
        if cells.len() > RECORD_CELLS_MAX {
            return Err(format!("the record has more than {RECORD_CELLS_MAX} values"));
        }

        let before = cells.len();
        let present = Levels { definition: at.definition + 1, ..at };
        let item = |index| Levels {
            definition: at.definition + 2,
            repetition: if index == 0 { at.repetition } else { at.depth + 1 },
            depth: at.depth + 1,
        };

        match (self.rule, value.kind()) {
            (_, Kind::Null) => {}
            (Rule::Struct(_), Kind::Object) => {
                for (child, member) in self.children.iter().zip(self.keys.pick(value)?) {
                    child.add(member.unwrap_or(Json::NULL), present, cells)?;
                }
            }
            (Rule::List(_), Kind::Array) => {
                for (index, value) in value.items().into_iter().enumerate() {
                    self.children[0].add(value, item(index), cells)?;
                }
            }
            (Rule::Map(_), Kind::Object) => {
                for (index, (key, value)) in self.entries(value)?.into_iter().enumerate() {
                    cells.push((self.leaves.start, item(index), key));
                    self.children[1].add(value, item(index), cells)?;
                }
            }
            _ => cells.push((self.leaves.start, present, self.cell(value)?)),
        }

        if cells.len() == before {
            // The value is null, or an empty list or map.
            let levels = if value.kind() == Kind::Null { at } else { present };
            cells.extend(self.leaves.clone().map(|leaf| (leaf, levels, Cell::Null)));
        }
        Ok(())
    }

    /// The entries of a map. Readers refuse a repeated key, so its last value counts, as in JSON.
    /// Different names that become one key, such as `1` and `01`, are refused.
    fn entries<'j>(&self, map: Json<'j>) -> Result<Vec<(Cell, Json<'j>)>, String> {
        Rule::Json.for_database(map).map_err(|misfit| self.refusal(map, misfit))?;
        let mut entries = BTreeMap::new();
        for (name, value) in map.members() {
            let key =
                self.children[0].cell(Json::parse(&quote(&name)).map_err(|it| it.to_string())?)?;
            if let Some((other, _)) =
                entries.insert(format!("{key:?}"), (name.clone(), (key, value)))
                && other != name
            {
                let column = &self.column.name;
                return Err(format!(
                    "`{other:.64}` and `{name:.64}` are the same key of a map in the column {column}"
                ));
            }
        }
        Ok(entries.into_values().map(|it| it.1).collect())
    }

    fn cell(&self, value: Json<'_>) -> Result<Cell, String> {
        fit(self.column.reading, |reading| self.rule.cell(value, reading))
            .map_err(|misfit| self.refusal(value, misfit))
    }

    fn refusal(&self, value: Json<'_>, misfit: impl std::fmt::Display) -> String {
        refusal(&self.column.name, &format!("{:.200}", self.column.kind), value, misfit)
    }
}

fn keys<'a>(form: &'a Parquet, names: impl Iterator<Item = &'a String>) -> Keys {
    let keys = names
        .map(|name| form.keys.iter().find(|it| it.0 == *name).map_or(name, |it| &it.1).as_str());
    Keys::new(keys, form.ignores_case, form.converts_dots)
}
