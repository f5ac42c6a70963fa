//! `ExpressionAttributeNames` and `ExpressionAttributeValues`. The expressions of a request must
//! use all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::value::{Item, NAME_BYTES_MAX, Value};

const PLACEHOLDER_BYTES_MAX: usize = 255;

pub(crate) struct Placeholders {
    names: Definitions<str>,
    values: Definitions<Value>,
}

impl Placeholders {
    pub(crate) fn new(
        names: Option<BTreeMap<String, String>>,
        values: Option<Item>,
    ) -> Result<Placeholders> {
        let is_invalid = |name: &String| name.is_empty() || name.len() > NAME_BYTES_MAX;
        if let Some((key, _)) = names.iter().flatten().find(|(_, name)| is_invalid(name)) {
            return Err(Error::invalid(format!(
                "ExpressionAttributeNames contains invalid value: Empty or too long attribute \
                 name for key {key}"
            )));
        }
        Ok(Placeholders {
            names: Definitions::new("ExpressionAttributeNames", '#', names)?,
            values: Definitions::new("ExpressionAttributeValues", ':', values)?,
        })
    }

    pub(super) fn name(&mut self, key: &str) -> Result<Arc<str>, String> {
        self.names.get(key).ok_or_else(|| {
            format!(
                "An expression attribute name used in the document path is not defined; \
                 attribute name: {key}"
            )
        })
    }

    pub(super) fn value(&mut self, key: &str) -> Result<Arc<Value>, String> {
        self.values.get(key).ok_or_else(|| {
            format!(
                "An expression attribute value used in expression is not defined; attribute \
                 value: {key}"
            )
        })
    }

    /// Refuses the placeholders that no expression has used.
    pub(crate) fn finish(self, has_expressions: bool) -> Result<()> {
        self.names.finish(has_expressions)?;
        self.values.finish(has_expressions)
    }
}

struct Definitions<T: ?Sized> {
    parameter: &'static str,
    /// What each placeholder stands for, and whether it has been used.
    entries: BTreeMap<String, (Arc<T>, bool)>,
}

impl<T: ?Sized> Definitions<T> {
    fn new(
        parameter: &'static str,
        sign: char,
        given: Option<BTreeMap<String, impl Into<Arc<T>>>>,
    ) -> Result<Definitions<T>> {
        if given.as_ref().is_some_and(BTreeMap::is_empty) {
            return Err(Error::invalid(format!("{parameter} must not be empty")));
        }
        let entry = |(key, meaning): (String, _)| {
            let word = key.strip_prefix(sign).filter(|word| !word.is_empty());
            let problem = match word {
                _ if key.len() > PLACEHOLDER_BYTES_MAX => "The key is too long",
                Some(word) if word.chars().all(is_word) => {
                    return Ok((key, (Into::into(meaning), false)));
                }
                _ => "Syntax error",
            };
            let message = format!("{parameter} contains invalid key: {problem}; key: \"{key}\"");
            Err(Error::invalid(message))
        };
        let entries = given.into_iter().flatten().map(entry).collect::<Result<_>>()?;
        Ok(Definitions { parameter, entries })
    }

    fn get(&mut self, key: &str) -> Option<Arc<T>> {
        let (meaning, is_used) = self.entries.get_mut(key)?;
        *is_used = true;
        Some(Arc::clone(meaning))
    }

    fn finish(self, has_expressions: bool) -> Result<()> {
        let Definitions { parameter, entries } = self;
        let unused = entries.into_iter().filter(|(_, (_, is_used))| !is_used);
        let keys = unused.map(|(key, _)| key).collect::<Vec<_>>().join(", ");
        if keys.is_empty() {
            return Ok(());
        }
        Err(Error::invalid(if has_expressions {
            format!("Value provided in {parameter} unused in expressions: keys: {{{keys}}}")
        } else {
            format!("{parameter} can only be specified when using expressions")
        }))
    }
}

pub(super) fn is_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}
