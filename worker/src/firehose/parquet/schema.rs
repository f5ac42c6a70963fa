//! Reads Glue's column types, and gives their Parquet schema. Every value may be null, except the
//! key of a map.

use std::sync::Arc;

use anyhow::{Context, ensure};
use parquet::basic::{ConvertedType, Repetition, Type as Physical};
use parquet::errors::ParquetError;
use parquet::schema::types::{Type, TypePtr};
use tristream_jobs::value::{Reading, Type as Rule};

const DEPTH_MAX: usize = 32;
const TYPES: &str = "string, varchar(N), char(N), boolean, tinyint, smallint, int, bigint, float, double, \
    decimal(P,S), date, timestamp, array<T>, map<K,V> or struct<NAME:T,...>";

/// A column.
pub(crate) struct Column {
    pub(super) name: String,
    /// The type as it was written.
    pub(super) kind: String,
    pub(super) rule: Rule,
    pub(super) reading: Reading,
}

impl Column {
    /// Reads columns of the form `NAME TYPE`.
    pub(crate) fn parse_all(
        texts: &[String],
        truncates_times: bool,
    ) -> anyhow::Result<Arc<[Column]>> {
        let reading = Reading { truncates_times, ..Reading::default() };
        let mut columns: Vec<Column> = Vec::new();
        for text in texts.iter().map(|text| text.trim()) {
            // Both the name and the type may have spaces.
            let column = text.match_indices(' ').find_map(|(at, _)| {
                let name = text[..at].to_owned();
                let kind = text[at..].trim().to_owned();
                // This is the end of an unclosed struct or map.
                let is_cut = name.contains('<') && name.ends_with([':', ',']);
                if is_cut {
                    return None;
                }
                Some(Column { rule: parse(&kind, 0)?, name, kind, reading })
            });
            let column = column.with_context(|| {
                format!("the column {text:?} must be a name and one of {TYPES}")
            })?;
            let name = &column.name;
            ensure!(
                columns.iter().all(|other| other.name != *name),
                "the column {name} occurs twice"
            );
            columns.push(column);
        }
        ensure!(!columns.is_empty(), "columns is empty");
        Ok(columns.into())
    }
}

fn parse(text: &str, depth: usize) -> Option<Rule> {
    if depth >= DEPTH_MAX {
        return None;
    }

    let text = text.trim();
    let (name, rest) = text.split_at(text.find(['<', '(']).unwrap_or(text.len()));
    let name = name.trim().to_ascii_lowercase();
    let (open, close) =
        if ["array", "map", "struct"].contains(&&*name) { ('<', '>') } else { ('(', ')') };
    let parts = match rest {
        "" => Vec::new(),
        _ => arguments(rest.strip_prefix(open)?.strip_suffix(close)?),
    };

    let inner = |text: &str| parse(text, depth + 1);
    let decimal = |precision: &str, scale: &str| {
        let precision = precision.parse::<u8>().ok()?;
        let scale = scale.parse::<u8>().ok()?;
        ((1..=38).contains(&precision) && scale <= precision)
            .then_some(Rule::Decimal(precision.into(), scale.into()))
    };

    Some(match (&*name, &parts[..]) {
        ("string" | "varchar", []) => Rule::Text,
        ("varchar" | "char", [length]) => Rule::Chars(length.parse().ok().filter(|it| *it > 0)?),
        ("boolean", []) => Rule::Boolean,
        ("tinyint", []) => Rule::Integer(8),
        ("smallint", []) => Rule::Integer(16),
        ("int" | "integer", []) => Rule::Integer(32),
        ("bigint", []) => Rule::Integer(64),
        ("float", []) => Rule::Float,
        ("double", []) => Rule::Double,
        ("decimal", []) => Rule::Decimal(10, 0),
        ("decimal", [precision]) => decimal(precision, "0")?,
        ("decimal", [precision, scale]) => decimal(precision, scale)?,
        ("date", []) => Rule::Date,
        ("timestamp", []) => Rule::Timestamp(6),
        ("array", [item]) => Rule::List(inner(item)?.into()),
        ("map", [key, value]) if !key.contains('<') => {
            Rule::Map((inner(key)?, inner(value)?).into())
        }
        ("struct", [_, ..]) => {
            let mut members: Vec<(String, Rule)> = Vec::new();
            for part in &parts {
                let (name, kind) = part.split_once(':')?;
                let name = name.trim().trim_matches('`');
                if name.is_empty() || members.iter().any(|other| other.0 == name) {
                    return None;
                }
                members.push((name.to_owned(), inner(kind)?));
            }
            Rule::Struct(members)
        }
        _ => return None,
    })
}

/// Splits at the commas outside brackets.
fn arguments(text: &str) -> Vec<&str> {
    let mut depth = 0;
    let is_separator = |c: char| {
        depth += i32::from("<(".contains(c)) - i32::from(">)".contains(c));
        c == ',' && depth == 0
    };
    text.split(is_separator).map(str::trim).collect()
}

/// The Parquet field for a type, with the standard three levels for lists and maps.
pub(super) fn field(
    name: &str,
    rule: &Rule,
    repetition: Repetition,
) -> Result<TypePtr, ParquetError> {
    use ConvertedType as As;
    let optional = |name: &str, rule: &Rule| field(name, rule, Repetition::OPTIONAL);
    let group = |name: &str, repetition, meaning, fields| {
        let group = Type::group_type_builder(name).with_repetition(repetition);
        group.with_converted_type(meaning).with_fields(fields).build().map(Arc::new)
    };
    let repeated = |meaning, inner: &str, fields| {
        group(
            name,
            repetition,
            meaning,
            vec![group(inner, Repetition::REPEATED, As::NONE, fields)?],
        )
    };
    let leaf = |physical, meaning| {
        Type::primitive_type_builder(name, physical).with_converted_type(meaning)
    };

    let leaf = match rule {
        Rule::List(item) => return repeated(As::LIST, "list", vec![optional("element", item)?]),
        Rule::Map(pair) => {
            let key = field("key", &pair.0, Repetition::REQUIRED)?;
            return repeated(As::MAP, "key_value", vec![key, optional("value", &pair.1)?]);
        }
        Rule::Struct(members) => {
            let fields = members.iter().map(|(name, rule)| optional(name, rule));
            return group(name, repetition, As::NONE, fields.collect::<Result<_, _>>()?);
        }
        Rule::Decimal(precision, scale) => {
            let bits = 10_u128.pow((*precision).into()).ilog2() + 2;
            let leaf = leaf(Physical::FIXED_LEN_BYTE_ARRAY, As::DECIMAL)
                .with_length(bits.div_ceil(8) as i32);
            leaf.with_precision((*precision).into()).with_scale((*scale).into())
        }
        Rule::Boolean => leaf(Physical::BOOLEAN, As::NONE),
        Rule::Integer(8) => leaf(Physical::INT32, As::INT_8),
        Rule::Integer(16) => leaf(Physical::INT32, As::INT_16),
        Rule::Integer(32) => leaf(Physical::INT32, As::NONE),
        Rule::Integer(_) => leaf(Physical::INT64, As::NONE),
        Rule::Float => leaf(Physical::FLOAT, As::NONE),
        Rule::Double => leaf(Physical::DOUBLE, As::NONE),
        Rule::Date => leaf(Physical::INT32, As::DATE),
        Rule::Timestamp(_) => leaf(Physical::INT64, As::TIMESTAMP_MICROS),
        _ => leaf(Physical::BYTE_ARRAY, As::UTF8),
    };
    leaf.with_repetition(repetition).build().map(Arc::new)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn types() -> impl Strategy<Value = (String, Rule)> {
        let decimal =
            (1..=38_u16).prop_map(|it| (format!("DECIMAL({it}, 1)"), Rule::Decimal(it, 1)));
        let leaf = prop_oneof![decimal, Just(("varchar(3)".to_owned(), Rule::Chars(3)))];
        leaf.prop_recursive(4, 16, 2, |inner| {
            (0..3, inner.clone(), inner).prop_map(|(kind, (a, one), (b, other))| match kind {
                0 => (format!("array<{a}>"), Rule::List(one.into())),
                1 => (format!("map<string, {a}>"), Rule::Map((Rule::Text, one).into())),
                _ => (
                    format!("struct<A:{a}, `b`: {b}>"),
                    Rule::Struct(vec![("A".into(), one), ("b".into(), other)]),
                ),
            })
        })
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_type_is_read_only_if_it_is_whole((text, rule) in types()) {
            let columns = Column::parse_all(&[format!("a b {text}")], false).unwrap();
            prop_assert_eq!((&*columns[0].name, &columns[0].rule), ("a b", &rule));
            prop_assert!(field("a", &rule, Repetition::OPTIONAL).is_ok());
            let cut = format!("a {}", &text[..text.len() - 1]);
            prop_assert!(Column::parse_all(&[cut], false).is_err());
        }
    }
}
