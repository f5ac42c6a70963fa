//! Finds the rule for the values of a DuckDB type. Pure.
//!
//! Invariant: any text gives a rule. DuckDB decides whether it is a type.

use tristream_jobs::json::{Json, Kind, quote};
use tristream_jobs::value::Type;

/// The rule for a type such as `DECIMAL(9, 2)[]`.
pub(crate) fn rule(sql: &str) -> Type {
    let sql = sql.trim();
    let upper = sql.to_ascii_uppercase();
    let item = upper.strip_suffix(']').and_then(|it| it.rsplit_once('[')).map(|it| it.0);
    if let Some(item) = item.unwrap_or(&upper).strip_suffix(" ARRAY").or(item) {
        return Type::List(rule(&sql[..item.len()]).into());
    }

    let inner = sql.split_once('(').and_then(|it| it.1.rsplit_once(')'));
    let arguments = inner.map(|it| arguments(it.0)).unwrap_or_default();
    let number = |at: usize| arguments.get(at).and_then(|it| it.trim().parse::<u8>().ok());
    let is_zoned = upper.split_whitespace().any(|word| word == "WITH");

    match upper.split(|it: char| it == '(' || it.is_whitespace()).next().unwrap_or_default() {
        "VARCHAR" | "TEXT" | "STRING" | "CHAR" | "CHARACTER" | "BPCHAR" | "NVARCHAR" => Type::Text,
        "TINYINT" | "INT1" => Type::Integer(8),
        "SMALLINT" | "INT2" | "INT16" | "SHORT" => Type::Integer(16),
        "INTEGER" | "INT" | "INT4" | "INT32" | "SIGNED" | "INTEGRAL" => Type::Integer(32),
        "BIGINT" | "INT8" | "INT64" | "LONG" | "OID" => Type::Integer(64),
        "HUGEINT" | "INT128" => Type::Integer(128),
        "BIGNUM" | "VARINT" => Type::Decimal(1_000, 0),
        // DuckDB checks the ranges of unsigned integers.
        name if name.starts_with('U') && name.contains("INT") => Type::Decimal(39, 0),
        "DECIMAL" | "DEC" | "NUMERIC" => match number(0) {
            Some(precision) => Type::Decimal(precision.into(), number(1).unwrap_or(0).into()),
            None => Type::Decimal(18, 3),
        },
        "FLOAT" | "FLOAT4" | "REAL" if number(0).is_none_or(|bits| bits <= 24) => Type::Float,
        "DOUBLE" | "FLOAT8" | "FLOAT" => Type::Double,
        "DATE" => Type::Date,
        "TIMESTAMP" if is_zoned => Type::ZonedTimestamp(6),
        "TIMESTAMPTZ" => Type::ZonedTimestamp(6),
        "TIMESTAMP" | "DATETIME" | "TIMESTAMP_US" => Type::Timestamp(number(0).unwrap_or(6)),
        "TIMESTAMP_S" => Type::Timestamp(0),
        "TIMESTAMP_MS" => Type::Timestamp(3),
        "TIMESTAMP_NS" => Type::Timestamp(9),
        "TIME" if !is_zoned => Type::Time(6),
        "TIME_NS" => Type::Time(9),
        "TIME" | "TIMETZ" => Type::Fraction(6),
        "INTERVAL" => Type::Interval(6),
        "JSON" => Type::JsonOfDoubles,
        "MAP" if arguments.len() == 2 => Type::Map((rule(arguments[0]), rule(arguments[1])).into()),
        "STRUCT" | "ROW" => {
            let fields = arguments.iter().filter_map(|it| declaration(it));
            Type::Struct(fields.map(|(name, sql)| (name.to_owned(), rule(sql))).collect())
        }
        _ => Type::Other,
    }
}

/// A value of a result, with each `FLOAT` in its shortest form. DuckDB writes the digits of the
/// equal double.
pub(crate) fn with_short_floats(value: Json<'_>, kind: &Type) -> String {
    let object = |kinds: &mut dyn Iterator<Item = &Type>| {
        let members = value.members().into_iter().map(|(name, it)| {
            format!(
                "{}:{}",
                quote(&name),
                with_short_floats(it, kinds.next().unwrap_or(&Type::Other))
            )
        });
        format!("{{{}}}", Vec::from_iter(members).join(","))
    };
    match (kind, value.kind()) {
        (Type::Float, Kind::Number) => {
            value.raw().parse::<f32>().map_or_else(|_| value.raw().into(), |it| format!("{it:?}"))
        }
        (Type::List(item), Kind::Array) => {
            let items = value.items().into_iter().map(|it| with_short_floats(it, item));
            format!("[{}]", Vec::from_iter(items).join(","))
        }
        (Type::Map(pair), Kind::Object) => object(&mut std::iter::repeat(&pair.1)),
        (Type::Struct(fields), Kind::Object) if fields.len() == value.members().len() => {
            object(&mut fields.iter().map(|it| &it.1))
        }
        _ => value.raw().into(),
    }
}

/// Splits `NAME TYPE`. A name with spaces is in double quotes.
pub(crate) fn declaration(text: &str) -> Option<(&str, &str)> {
    let (name, sql) = match text.trim().strip_prefix('"') {
        Some(rest) => rest.split_once('"')?,
        None => text.trim().split_once(char::is_whitespace)?,
    };
    (!name.is_empty() && !sql.trim().is_empty()).then(|| (name, sql.trim()))
}

/// Splits at the commas outside parentheses and quotes.
fn arguments(text: &str) -> Vec<&str> {
    let mut depth = 0;
    let mut quote = None;
    let is_boundary = |it: char| {
        match (it, quote) {
            (_, Some(open)) if it == open => quote = None,
            ('"' | '\'', None) => quote = Some(it),
            ('(', None) => depth += 1,
            (')', None) => depth -= 1,
            _ => {}
        }
        it == ',' && depth == 0 && quote.is_none()
    };
    text.split(is_boundary).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn nested_types_are_read(layers in prop::collection::vec((0..3, "[é ,()'\\[\\]]{1,4}"), 0..5)) {
            let mut sql = "numeric (9, 2)".to_owned();
            let mut kind = Type::Decimal(9, 2);
            for (layer, name) in layers {
                (sql, kind) = match layer {
                    0 => (format!("{sql}[]"), Type::List(kind.into())),
                    1 => (format!("MAP(text, {sql})"), Type::Map((Type::Text, kind).into())),
                    _ => (format!("struct(\"{name}\" {sql}, d DATE)"), Type::Struct(vec![(name, kind), ("d".into(), Type::Date)])),
                };
            }
            prop_assert_eq!(rule(&sql), kind);
        }
    }
}
