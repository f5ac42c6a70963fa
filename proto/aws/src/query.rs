//! The requests of the Query protocol: a form whose names are paths, such as `Items.member.1.Name`.
//!
//! A form has no types, so its values are `Value::Untyped`. Invariant: the tree is no deeper than
//! `DEPTH_MAX`.

use std::borrow::Cow;

use crate::{Exception, Members, Value, echo};

/// The most fields of a form.
const FIELDS_MAX: usize = 100_000;
/// The most names in a path. A deeper field is ignored, like any other that an operation does not
/// know.
const DEPTH_MAX: usize = 8;

/// The first field of this name, unless it is empty. The rest of the form need not be valid.
pub fn field<'a>(form: &'a [u8], name: &str) -> Option<Cow<'a, str>> {
    let (_, value) = form_urlencoded::parse(form).find(|(other, _)| other == name)?;
    (!value.is_empty()).then_some(value)
}

struct Field<'a> {
    name: &'a str,
    path: Vec<&'a str>,
    value: &'a str,
}

/// Reads a form of at most `values_max` fields.
pub(crate) fn decode(form: &[u8], values_max: usize) -> Result<Members, Exception> {
    let fields_max = values_max.min(FIELDS_MAX);
    let pairs: Vec<_> = form_urlencoded::parse(form).take(fields_max + 1).collect();
    if pairs.len() > fields_max {
        return Err(Exception::too_large().with_message(format!("more than {fields_max} fields")));
    }
    let fields = pairs.iter().map(|(name, value)| {
        // `Items.member.1` is the first item of a list.
        let path = name.split('.').filter(|part| *part != "member").take(DEPTH_MAX + 1).collect();
        Field { name, path, value }
    });
    let mut fields: Vec<_> = fields.filter(|it| (1..=DEPTH_MAX).contains(&it.path.len())).collect();
    fields.sort_by(|a, b| a.path.cmp(&b.path));
    members(&fields, 0)
}

/// The structure that sorted fields form. Their paths agree in the first `depth` names, and are
/// longer than that.
fn members(fields: &[Field<'_>], depth: usize) -> Result<Members, Exception> {
    let mut members = Members::new();
    for member in fields.chunk_by(|a, b| a.path[depth] == b.path[depth]) {
        members.push(member[0].path[depth].to_owned(), value(member, depth + 1)?);
    }
    Ok(members)
}

/// The value that sorted fields form. Their paths agree in the first `depth` names.
fn value(fields: &[Field<'_>], depth: usize) -> Result<Value, Exception> {
    match fields {
        [only] if only.path.len() == depth => Ok(Value::Untyped(only.value.to_owned())),
        [first, ..] if first.path.len() == depth => {
            let text = format!("{} appears twice.", echo(first.name));
            Err(Exception::invalid_parameter().with_message(text))
        }
        _ => {
            let members = members(fields, depth)?;
            let numbers = members.iter().map(|(name, _)| name.parse::<u32>().ok());
            let Some(numbers) = numbers.collect::<Option<Vec<_>>>() else {
                return Ok(members.into());
            };
            let mut items: Vec<_> = numbers.into_iter().zip(members.into_values()).collect();
            items.sort_by_key(|(number, _)| *number);
            Ok(Value::List(items.into_iter().map(|(_, item)| item).collect()))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::testing;

    fn read(form: &str) -> Result<String, &'static str> {
        let members = decode(form.as_bytes(), usize::MAX).map_err(|error| error.query_code)?;
        Ok(testing::shown(&members))
    }

    #[test]
    fn paths_become_a_tree() {
        let form = "Name=K%20P+L&Data.member.2.Name=b&Data.member.10.Name=c&Data.member.1.Name=a\
                    &Data.member.1.Values.member.1=1.5";
        let expected = r#"{Data:[{Name:"a",Values:["1.5"]},{Name:"b"},{Name:"c"}],Name:"K P L"}"#;
        assert_eq!(read(form).as_deref(), Ok(expected));
    }

    #[test]
    fn a_field_is_found_even_in_a_bad_form() {
        assert_eq!(field(b"a=1&a=2&Action=Get", "Action").as_deref(), Some("Get"));
        for form in ["a=b", "", "Action=", "a.Action=Get"] {
            assert_eq!(field(form.as_bytes(), "Action"), None, "{form}");
        }
    }

    #[test]
    fn contradictions_and_excess_are_refused() {
        for twice in ["a=1&a=2", "a=1&a.b=2", "a.b=2&a=1", "a=&a=&a=", "a.member.1=x&a.1=y"] {
            assert_eq!(read(twice), Err("InvalidParameterValue"), "{twice}");
        }
        assert_eq!(read(&format!("{}=1", "a.".repeat(100_000))).as_deref(), Ok("{}"));
        let many: String = (0..=FIELDS_MAX).map(|number| format!("{number}a&")).collect();
        assert_eq!(read(&many), Err("RequestEntityTooLarge"));
        assert!(decode(b"a&b", 2).is_ok());
        assert!(decode(b"a&b&c", 2).is_err());
    }

    proptest! {
        #![proptest_config(testing::seeded())]

        #[test]
        fn lists_of_any_length_are_read_as_sdks_write_them(sent in vec(vec(".{0,5}", 0..12), 1..4)) {
            let mut form = form_urlencoded::Serializer::new(String::new());
            for (item, values) in (1..).zip(&sent) {
                let list = format!("Data.member.{item}.Values");
                if values.is_empty() {
                    form.append_pair(&list, "");
                }
                for (number, value) in (1..).zip(values) {
                    form.append_pair(&format!("{list}.member.{number}"), value);
                }
            }
            let mut input = decode(form.finish().as_bytes(), usize::MAX).unwrap();
            let values = |item: Value| -> Vec<String> {
                let list = item.into_structure().unwrap().unwrap().list("Values").unwrap().unwrap();
                list.into_iter().map(|value| value.into_text().unwrap().unwrap()).collect()
            };
            let items = input.list("Data").unwrap().unwrap();
            prop_assert_eq!(Vec::from_iter(items.into_iter().map(values)), sent);
        }

        #[test]
        fn a_form_is_refused_exactly_if_one_path_starts_with_another(
            paths in vec(vec("[ab12]", 1..4), 0..5),
        ) {
            let form = Vec::from_iter(paths.iter().map(|path| path.join(".") + "=x")).join("&");
            let starts = |path: &Vec<String>| paths.iter().filter(|it| it.starts_with(path)).count();
            match read(&form) {
                Ok(tree) => {
                    prop_assert!(paths.iter().all(|path| starts(path) == 1));
                    prop_assert_eq!(tree.matches('x').count(), paths.len());
                }
                Err(_) => prop_assert!(paths.iter().any(|path| starts(path) > 1)),
            }
        }

        #[test]
        fn any_form_is_read_or_refused(form in "(member|[a1.=&%+]|%ff|%2e){0,24}", bytes: Vec<u8>) {
            let _ = read(&form);
            let _ = decode(&bytes, usize::MAX);
        }
    }
}
