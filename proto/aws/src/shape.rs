//! Converts a nested input to JSON, and checks its constraints, as a table of its members directs.
//!
//! Invariant: the JSON has only declared members, each with its declared type. Must not know what
//! members mean.

use serde_json::{Map, Value as Json};

use crate::validate::{Checks, Text};
use crate::{ConversionError, Members};

/// The name of a member, whether it is required, and its shape.
pub type Member = (&'static str, bool, Shape);

/// The type and the constraints of a member.
pub enum Shape {
    /// A string.
    Text(Text),
    /// One of these strings.
    Enum(&'static [&'static str]),
    /// An integer with its minimum and maximum.
    Integer(i64, i64),
    /// A boolean.
    Boolean,
    /// A timestamp, which becomes a number of milliseconds.
    Time,
    /// A structure.
    Structure(&'static [Member]),
    /// From one to this many structures.
    List(usize, &'static [Member]),
}

/// Takes `members` out of `input`. In violations, `prefix` precedes their names.
pub fn read(
    input: &mut Members,
    members: &[Member],
    prefix: &str,
    checks: &mut Checks,
) -> Result<Json, ConversionError> {
    let mut object = Map::new();
    for (name, is_required, shape) in members {
        let path = format!("{prefix}{}{}", name[..1].to_lowercase(), &name[1..]);
        let value = match shape {
            Shape::Text(rule) => {
                input.text(name)?.inspect(|it| checks.text(&path, Some(it), *rule)).map(Json::from)
            }
            Shape::Enum(all) => {
                input.text(name)?.inspect(|it| checks.one_of(&path, Some(it), all)).map(Json::from)
            }
            Shape::Integer(min, max) => input
                .integer(name)?
                .inspect(|it| checks.integer(&path, Some(*it), *min, *max))
                .map(Json::from),
            Shape::Boolean => input.boolean(name)?.map(Json::from),
            Shape::Time => input.time(name)?.map(|time| time.0.into()),
            Shape::Structure(inner) => input
                .structure(name)?
                .map(|mut it| read(&mut it, inner, &format!("{path}."), checks))
                .transpose()?,
            Shape::List(max, inner) => match input.list(name)? {
                None => None,
                Some(items) => {
                    checks.length(&path, items.len(), &format!("[{} items]", items.len()), 1, *max);
                    let items = items.into_iter().zip(1..).map(|(item, number)| {
                        let mut item = item.into_structure()?.unwrap_or_default();
                        read(&mut item, inner, &format!("{path}.{number}.member."), checks)
                    });
                    Some(items.collect::<Result<Json, _>>()?)
                }
            },
        };

        if *is_required {
            checks.required(&path, &value);
        }
        object.extend(value.map(|value| ((*name).to_owned(), value)));
    }

    Ok(object.into())
}
