//! AWS's limits: which of them a node enforces, their figures, and budgets that count by them.
//!
//! Owns the setting `quotas` and the arithmetic. Invariant: what a budget admits over a long time
//! is its rate, and a second's worth more at most. Pure: time is passed in. Must not know what is
//! counted, where, or what a refusal looks like.

mod budget;
mod calls;
mod figures;

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use budget::{Reads, Writes};
pub use calls::{Calls, Per};
pub use figures::Figures;

/// The word for all limits with AWS's figures.
pub const AWS: &str = "aws";

/// Which of AWS's limits hold. In `node.toml`: `false`, `true`, `"aws"`, or a table of figures.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Quotas {
    /// Only those that bound what a cluster bears, such as its number of shards.
    Off,
    /// Those on changes of streams too: how often, and by how much.
    #[default]
    On,
    /// And what a shard and a caller may take in a second.
    Full(Figures),
}

impl Quotas {
    /// Whether changes of streams are limited.
    pub fn limits_changes(&self) -> bool {
        *self != Quotas::Off
    }

    /// What may be taken in a second, if that is limited.
    pub fn figures(&self) -> Option<&Figures> {
        match self {
            Quotas::Full(figures) => Some(figures),
            Quotas::Off | Quotas::On => None,
        }
    }
}

impl From<bool> for Quotas {
    fn from(on: bool) -> Quotas {
        if on { Quotas::On } else { Quotas::Off }
    }
}

impl Serialize for Quotas {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Quotas::Full(figures) if *figures == Figures::default() => {
                serializer.serialize_str(AWS)
            }
            Quotas::Full(figures) => figures.serialize(serializer),
            switch => serializer.serialize_bool(switch.limits_changes()),
        }
    }
}

impl<'de> Deserialize<'de> for Quotas {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Quotas, D::Error> {
        deserializer.deserialize_any(Form)
    }
}

/// Reads any of the forms.
struct Form;

impl<'de> Visitor<'de> for Form {
    type Value = Quotas;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "true, false, \"{AWS}\" or a table of quotas")
    }

    fn visit_bool<E: de::Error>(self, on: bool) -> Result<Quotas, E> {
        Ok(on.into())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Quotas, E> {
        match text {
            AWS => Ok(Quotas::Full(Figures::default())),
            _ => Err(E::invalid_value(de::Unexpected::Str(text), &self)),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Quotas, A::Error> {
        Figures::deserialize(MapAccessDeserializer::new(map)).map(Quotas::Full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct File {
        quotas: Quotas,
    }

    fn read(text: &str) -> Result<Quotas, String> {
        let file: Result<File, _> = toml::from_str(&format!("quotas = {text}"));
        file.map(|file| file.quotas).map_err(|error| error.to_string())
    }

    #[test]
    fn every_form_is_read_and_written() {
        let slow = Figures { write_records_per_second: 100, ..Figures::default() };
        for (text, quotas) in [
            ("false", Quotas::Off),
            ("true", Quotas::On),
            ("\"aws\"", Quotas::Full(Figures::default())),
            ("{}", Quotas::Full(Figures::default())),
            ("{ write_records_per_second = 100 }", Quotas::Full(slow)),
        ] {
            assert_eq!(read(text).as_ref(), Ok(&quotas));
            let value = toml::Value::try_from(&quotas).expect("TOML");
            assert_eq!(read(&value.to_string()), Ok(quotas), "{value}");
        }
    }

    #[test]
    fn another_word_or_figure_is_refused_with_what_there_is() {
        let refused = read("\"most\"").expect_err("no such word");
        assert!(refused.contains("true, false, \"aws\" or a table of quotas"), "{refused}");
        let refused = read("{ writes = 3 }").expect_err("no such figure");
        assert!(refused.contains("write_records_per_second"), "{refused}");
    }
}
