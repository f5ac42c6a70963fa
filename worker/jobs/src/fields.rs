//! Reads the members of a JSON configuration, with errors that name the member.
//!
//! Invariant: a member that is null or an empty string counts as absent, because Terraform sends
//! those.

use std::ops::RangeInclusive;

use serde_json::Value;

use crate::Invalid;

/// A place in a configuration, which need not exist.
#[derive(Clone, Debug)]
pub struct Fields<'a> {
    value: &'a Value,
    path: String,
}

impl<'a> Fields<'a> {
    /// The root of a configuration.
    pub fn new(value: &'a Value) -> Fields<'a> {
        Fields { value, path: String::new() }
    }

    /// A member.
    pub fn at(&self, name: &str) -> Fields<'a> {
        let dot = if self.path.is_empty() { "" } else { "." };
        Fields { value: &self.value[name], path: format!("{}{dot}{name}", self.path) }
    }

    /// Whether it has a value.
    pub fn is_set(&self) -> bool {
        !self.value.is_null() && self.value != ""
    }

    /// An error that begins with the name of the member.
    pub fn invalid(&self, what: impl std::fmt::Display) -> Invalid {
        Invalid(format!("{} {what}.", self.path))
    }

    /// A string.
    pub fn text(&self) -> Result<Option<&'a str>, Invalid> {
        self.typed("a string", self.value.as_str())
    }

    /// A string that must be there.
    pub fn required(&self) -> Result<&'a str, Invalid> {
        self.text()?.ok_or_else(|| self.invalid("is required"))
    }

    /// A boolean.
    pub fn flag(&self) -> Result<Option<bool>, Invalid> {
        self.typed("true or false", self.value.as_bool())
    }

    /// A whole number, which may also be written as a string.
    pub fn number(&self, range: RangeInclusive<i64>, default: i64) -> Result<i64, Invalid> {
        let number = self.value.as_i64().or_else(|| self.value.as_str()?.parse().ok());
        let kind = format!("a number from {} to {}", range.start(), range.end());
        Ok(self.typed(&kind, number.filter(|number| range.contains(number)))?.unwrap_or(default))
    }

    /// One of `choices`, of which the first is the default.
    pub fn choice(&self, choices: &[&'static str]) -> Result<&'static str, Invalid> {
        let chosen = choices.iter().copied().find(|choice| self.value == choice);
        Ok(self.typed(&format!("one of {}", choices.join(", ")), chosen)?.unwrap_or(choices[0]))
    }

    /// The items of a list.
    pub fn items(&self, count_max: usize) -> Result<Vec<Fields<'a>>, Invalid> {
        let items = self.value.as_array().filter(|items| items.len() <= count_max);
        let items = self.typed(&format!("a list of at most {count_max} items"), items)?;
        let item = |(at, value)| Fields { value, path: format!("{}[{at}]", self.path) };
        Ok(items.into_iter().flatten().enumerate().map(item).collect())
    }

    /// The pairs of a map of strings.
    pub fn texts(&self) -> Result<Vec<(String, String)>, Invalid> {
        let members = self.typed("a map", self.value.as_object())?;
        let pair =
            |name: &String| Ok((name.clone(), self.at(name).text()?.unwrap_or("").to_owned()));
        members.into_iter().flat_map(|members| members.keys()).map(pair).collect()
    }

    /// The resource of an ARN of `service`, after `prefix`.
    pub fn arn(&self, service: &str, prefix: &str) -> Result<&'a str, Invalid> {
        let parts: Vec<&str> = self.required()?.splitn(6, ':').collect();
        let resource = match parts[..] {
            ["arn", _, named, _, _, resource] if named == service => resource.strip_prefix(prefix),
            _ => None,
        };
        resource.filter(|resource| !resource.is_empty()).ok_or_else(|| {
            self.invalid(format!("must have the form arn:aws:{service}:…:{prefix}NAME"))
        })
    }

    fn typed<T>(&self, kind: &str, found: Option<T>) -> Result<Option<T>, Invalid> {
        match found {
            _ if !self.is_set() => Ok(None),
            None => Err(self.invalid(format!("must be {kind}"))),
            found => Ok(found),
        }
    }
}
