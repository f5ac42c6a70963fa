//! Applies updates. Every action reads the item as it was before the update, and list indexes refer
//! to that item.

use super::{Action, Path, Projection, Step, Term, Update};
use crate::error::{Error, Result};
use crate::value::{DEPTH_MAX, ITEM_BYTES_MAX, Item, TOO_DEEP, Value};

impl Update {
    pub(super) fn new(mut actions: Vec<(Path, Action)>) -> Result<Update, String> {
        actions.sort_by(|a, b| a.0.cmp(&b.0));
        Path::check_disjoint(actions.iter().map(|(path, _)| path))?;
        Ok(Update(actions))
    }

    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.0.iter().any(|(path, _)| *path.name == *name)
    }

    /// Whether it only takes away. Such an update does not create a missing item.
    pub(crate) fn only_removes(&self) -> bool {
        let removes = |action: &Action| matches!(action, Action::Remove | Action::Delete(_));
        !self.0.is_empty() && self.0.iter().all(|(_, action)| removes(action))
    }

    /// The paths for `UPDATED_OLD`, or without those that are removed for `UPDATED_NEW`.
    pub(crate) fn paths(&self, with_removed: bool) -> Projection {
        let actions = self.0.iter().filter(|(_, action)| with_removed || *action != Action::Remove);
        Projection(actions.map(|(path, _)| path.clone()).collect())
    }

    pub(crate) fn apply(&self, old: &Item) -> Result<Item> {
        let mut new = old.clone();
        let mut removed = Vec::new();
        let mut bytes = 0;
        for (path, action) in &self.0 {
            let Some(value) = action.result(path, old)? else {
                slot(&mut new, path)?;
                removed.extend(path.get(old).map(|_| path));
                continue;
            };

            // All results end up in the item, so this stops a small request before it builds a huge
            // one.
            bytes += value.size();
            if bytes > ITEM_BYTES_MAX {
                return Err(too_large());
            }
            if path.steps.len() + value.depth() > DEPTH_MAX {
                return Err(Error::invalid(TOO_DEEP));
            }

            match slot(&mut new, path)? {
                Slot::Map(map, name) => {
                    bytes += name.len();
                    map.insert(name.to_owned(), value);
                }
                Slot::List(list, index) if index < list.len() => list[index] = value,
                Slot::List(list, _) => list.push(value),
            }
        }

        // The last is removed first, so that the indexes of the others stay valid.
        for path in removed.into_iter().rev() {
            match slot(&mut new, path)? {
                Slot::Map(map, name) => drop(map.remove(name)),
                Slot::List(list, index) => drop(list.remove(index)),
            }
        }
        Ok(new)
    }
}

/// The place that a path names. It may be vacant.
enum Slot<'a> {
    Map(&'a mut Item, &'a str),
    List(&'a mut Vec<Value>, usize),
}

fn slot<'a>(item: &'a mut Item, path: &'a Path) -> Result<Slot<'a>> {
    let slot = path.steps.iter().try_fold(Slot::Map(item, &path.name), |slot, step| {
        let value = match slot {
            Slot::Map(map, name) => map.get_mut(name),
            Slot::List(list, index) => list.get_mut(index),
        };
        match (value?, step) {
            (Value::M(map), Step::Name(name)) => Some(Slot::Map(map, name)),
            (Value::L(list), Step::Index(index)) => Some(Slot::List(list, *index)),
            _ => None,
        }
    });
    slot.ok_or_else(|| {
        Error::invalid("The document path provided in the update expression is invalid for update")
    })
}

impl Action {
    /// The new value at `path`, or none if it is removed.
    fn result(&self, path: &Path, old: &Item) -> Result<Option<Value>> {
        Ok(match (self, path.get(old)) {
            (Action::Set(term), _) => Some(term.evaluate(old)?),
            (Action::Remove, _) | (Action::Delete(_), None) => None,
            (Action::Add(value), None) => Some(Value::clone(value)),
            (Action::Add(value) | Action::Delete(value), Some(own)) => match (own, &**value) {
                _ if own.kind() != value.kind() => return Err(wrong_type()),
                (Value::Set(own), Value::Set(other)) if matches!(self, Action::Add(_)) => {
                    Some(Value::Set(own | other))
                }
                (Value::Set(own), Value::Set(other)) => {
                    Some(own - other).filter(|rest| !rest.is_empty()).map(Value::Set)
                }
                _ => Some(add(own, value, false)?),
            },
        })
    }
}

impl Term {
    fn evaluate(&self, item: &Item) -> Result<Value> {
        match self {
            Term::Path(path) => path.get(item).cloned().ok_or_else(|| {
                Error::invalid(
                    "The provided expression refers to an attribute that does not exist in the item",
                )
            }),
            Term::Value(value) => Ok(Value::clone(value)),
            Term::IfNotExists(path, default) => {
                path.get(item).map_or_else(|| default.evaluate(item), |value| Ok(value.clone()))
            }
            Term::ListAppend(terms) => match (terms[0].evaluate(item)?, terms[1].evaluate(item)?) {
                (Value::L(mut front), Value::L(back)) => {
                    front.extend(back);
                    let list = Value::L(front);
                    if list.size() > ITEM_BYTES_MAX { Err(too_large()) } else { Ok(list) }
                }
                _ => Err(wrong_type()),
            },
            Term::Plus(terms) | Term::Minus(terms) => {
                let subtract = matches!(self, Term::Minus(_));
                add(&terms[0].evaluate(item)?, &terms[1].evaluate(item)?, subtract)
            }
        }
    }
}

fn add(left: &Value, right: &Value, subtract: bool) -> Result<Value> {
    let (Value::N(left), Value::N(right)) = (left, right) else { return Err(wrong_type()) };
    left.add(right, subtract).map(Value::N).map_err(Error::invalid)
}

fn wrong_type() -> Error {
    Error::invalid("An operand in the update expression has an incorrect data type")
}

pub(crate) fn too_large() -> Error {
    Error::invalid("Item size to update has exceeded the maximum allowed size")
}
