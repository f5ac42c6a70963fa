//! docs/reference/configuration.md against the program: keys come from the settings type, flags and
//! their variables from the command line's description, other variables from the sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use clap::{Arg, ArgAction};
use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    self, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess, Visitor,
};
use tristream_cluster_tests::clusters::binary::workspace_root;
use tristream_node::cli;
use tristream_server::config::Config;

use super::page::{Page, Table, pages};

/// Flags of these commands are on the page; of all others only the variables.
const NODE_COMMANDS: [&str; 2] = ["node", "up"];
/// Variables that every process has, or that cargo sets.
const NOT_OURS: [&str; 6] = ["AWS_ENDPOINT_URL", "CARGO", "CARGO_HOME", "HOME", "PATH", "TERM"];

/// The keys of the settings file, as `log.segment_bytes`, and whether each may have no value at
/// all.
fn keys() -> BTreeMap<String, bool> {
    let mut keys = BTreeMap::new();
    let trace = Trace { path: String::new(), optional: false, keys: &mut keys };
    Config::deserialize(trace).expect("settings of known types");
    keys
}

/// Has a type ask for its fields, and notes them.
struct Trace<'a> {
    path: String,
    optional: bool,
    keys: &'a mut BTreeMap<String, bool>,
}

impl Trace<'_> {
    fn note(self) {
        // A list of plain values is one key.
        self.keys.insert(self.path.trim_end_matches("[]").to_owned(), self.optional);
    }
}

impl<'de> Deserializer<'de> for Trace<'_> {
    type Error = Error;

    /// A key with several forms, of which a switch is one. No other type that this test does not
    /// know takes it.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let path = self.path.clone();
        self.note();
        let read = visitor.visit_bool(false);
        read.map_err(|error: Error| de::Error::custom(format!("{path}: {error}")))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(Fields { outer: self, rest: fields.iter(), field: "" })
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(Trace { optional: true, ..self })
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Element(Some(Trace { path: self.path + "[]", ..self })))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note();
        visitor.visit_str("text")
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note();
        visitor.visit_bool(false)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.note();
        visitor.visit_u64(1)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.note();
        visitor.visit_enum(variants[0].into_deserializer())
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u128 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct map identifier ignored_any
    }
}

struct Fields<'a> {
    outer: Trace<'a>,
    rest: std::slice::Iter<'static, &'static str>,
    field: &'static str,
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        let Some(field) = self.rest.next() else { return Ok(None) };
        self.field = field;
        let name: StrDeserializer<'_, Error> = self.field.into_deserializer();
        seed.deserialize(name).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let outer = &self.outer.path;
        let dot = if outer.is_empty() { "" } else { "." };
        let path = format!("{outer}{dot}{}", self.field);
        seed.deserialize(Trace { path, optional: false, keys: self.outer.keys })
    }
}

struct Element<'a>(Option<Trace<'a>>);

impl<'de> SeqAccess<'de> for Element<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        self.0.take().map(|trace| seed.deserialize(trace)).transpose()
    }
}

/// `settings` with another value of a key, or without the key.
fn with(settings: &toml::Table, key: &str, value: Option<toml::Value>) -> toml::Table {
    let mut changed = settings.clone();
    let mut table = &mut changed;
    let mut parts: Vec<&str> = key.split('.').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        let name = part.trim_end_matches("[]");
        let entry = table.entry(name).or_insert_with(|| toml::Table::new().into());
        let entry = if part == name { Some(entry) } else { entry.get_mut(0) };
        table = entry.and_then(toml::Value::as_table_mut).expect("a table");
    }
    match value {
        Some(value) => table.insert(last.to_owned(), value),
        None => table.remove(last),
    };
    changed
}

fn read(settings: &toml::Table) -> Option<Config> {
    settings.clone().try_into().ok()
}

/// What stands between backticks, if that is all.
fn literal(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`').filter(|inner| !inner.contains('`'))
}

/// The first word between backticks: `--config FILE` is about `--config`.
fn subject(cell: &str) -> &str {
    let code = cell.split('`').nth(1).unwrap_or_default();
    code.split([' ', '[', '=']).next().unwrap_or_default()
}

fn rows<const N: usize>(tables: &[Table], names: [&str; N]) -> Vec<[String; N]> {
    let found = tables.iter().filter_map(|table| table.columns(names)).flatten();
    found.map(|row| row.map(str::to_owned)).collect()
}

/// Keys that are missing on the page, that the program does not have, or whose defaults are others.
fn key_faults(page: &Page) -> Vec<String> {
    let keys = keys();
    let rows = rows(&page.tables(), ["key", "default"]);
    let mut faults = Vec::new();
    let example = page.blocks().into_iter().find(|block| block.language == "toml");
    let example: toml::Table = toml::from_str(&example.expect("an example").text).expect("TOML");
    // Only what has no default.
    let least = keys.keys().fold(example, |settings, key| {
        Some(with(&settings, key, None)).filter(|less| read(less).is_some()).unwrap_or(settings)
    });

    for (key, optional) in &keys {
        let found: Vec<&str> = rows
            .iter()
            .filter(|[cell, _]| literal(cell) == Some(key.as_str()))
            .map(|[_, default]| default.as_str())
            .collect();
        let [told] = found[..] else {
            faults.push(format!("{key} is in {} rows", found.len()));
            continue;
        };

        let required = read(&with(&least, key, None)).is_none();
        let value = literal(told).and_then(|text| {
            toml::from_str::<toml::Table>(&format!("value = {text}")).ok()?.remove("value")
        });
        let right = match value {
            _ if required => told == "required",
            None => *optional && literal(told).is_none() && told != "required",
            Some(value) => !optional && read(&with(&least, key, Some(value))) == read(&least),
        };
        if !right {
            faults.push(format!("the default of {key} is not {told}"));
        }
    }

    let unknown = rows.iter().filter(|[cell, _]| !keys.contains_key(literal(cell).unwrap_or("")));
    faults.extend(unknown.map(|[cell, _]| format!("the settings have no key {cell}")));
    faults
}

/// What is wrong with a flag's variable and default, as a row has them.
fn flag_fault(arg: &Arg, [_, _, variable, default, key]: &[String; 5]) -> Option<String> {
    let env = arg.get_env().map(|name| name.to_string_lossy());
    if literal(variable) != env.as_deref() {
        return Some(format!("the variable is {env:?}, not {variable}"));
    }
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let right = match (fixed_default(arg), literal(default)) {
        // The default of a key is checked with the key, so the flag must not have another one.
        (fixed, _) if !key.is_empty() => fixed.is_none() && is_key(subject(key)),
        (Some(fixed), told) => told == Some(fixed.as_str()),
        // What the program decides later stands in its help.
        (None, Some(told)) => help.contains(told),
        (None, None) if matches!(arg.get_action(), ArgAction::SetTrue) => default == "off",
        (None, None) => default == "none",
    };
    (!right).then(|| format!("the default is not {default:?}"))
}

fn is_key(name: &str) -> bool {
    keys().contains_key(name)
}

/// Each flag with the head of its column, which names its commands, and its variable, default and
/// optional key.
fn flag_rows(page: &Page) -> Vec<[String; 5]> {
    let mut found = Vec::new();
    for table in page.tables() {
        let Some(head) = table.head.iter().find(|it| it.starts_with("flag of ")) else { continue };
        let mut keys = table.columns(["key"]).into_iter().flatten();
        for [flag, variable, default] in
            table.columns([head.as_str(), "variable", "default"]).unwrap_or_default()
        {
            let [key] = keys.next().unwrap_or_default();
            found.push([flag, head.as_str(), variable, default, key].map(str::to_owned));
        }
    }
    found
}

fn fixed_default(arg: &Arg) -> Option<String> {
    let values = arg.get_default_values().iter().map(|value| value.to_string_lossy());
    let text = values.collect::<Vec<_>>().join(",");
    (!text.is_empty()).then_some(text)
}

/// Flags of `node` and `up` that are missing on the page, that the program does not have, or that
/// are told wrong.
fn flag_faults(page: &Page) -> Vec<String> {
    let rows = flag_rows(page);
    let program = cli::command();
    let mut faults = Vec::new();
    let mut known = BTreeSet::new();
    for command in NODE_COMMANDS {
        let described = program.find_subcommand(command).expect("a command");
        for arg in described.get_arguments() {
            let flag = format!("{command} --{}", arg.get_long().expect("no bare words"));
            let found: Vec<_> = rows.iter().filter(|row| flags(row).contains(&flag)).collect();
            match found[..] {
                [row] => faults.extend(flag_fault(arg, row).map(|why| format!("{flag}: {why}"))),
                _ => faults.push(format!("{flag} is in {} rows", found.len())),
            }
            known.insert(flag);
        }
    }
    let told = rows.iter().flat_map(flags);
    faults.extend(told.filter(|flag| !known.contains(flag)).map(|flag| format!("no {flag}")));
    faults
}

/// What a row is about: `node --quotas` and `up --quotas`.
fn flags([flag, commands, ..]: &[String; 5]) -> Vec<String> {
    let commands = commands.split('`').skip(1).step_by(2);
    commands.map(|command| format!("{command} {}", subject(flag))).collect()
}

/// The arguments of all commands but `node` and `up`.
fn client_arguments(command: &clap::Command) -> Vec<&Arg> {
    let inner = command.get_subcommands().filter(|it| !NODE_COMMANDS.contains(&it.get_name()));
    command.get_arguments().chain(inner.flat_map(client_arguments)).collect()
}

/// All sources of the programs and tests but these, in one text.
fn sources() -> String {
    fn collect(directory: &Path, text: &mut String) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() && !path.ends_with("tests/manual") {
                collect(&path, text);
            } else if path.extension().is_some_and(|end| end == "rs") {
                text.push_str(&fs::read_to_string(&path).unwrap_or_default());
            }
        }
    }
    let mut text = String::new();
    for directory in ["client", "node", "proto", "tools", "worker", "cluster-tests"] {
        collect(&workspace_root().join(directory), &mut text);
    }
    text
}

/// Names of the variables that sources read.
fn variables(sources: &str) -> BTreeSet<&str> {
    let read = sources.split("var(\"").skip(1).chain(sources.split("var_os(\"").skip(1));
    let ours = sources.split('"').filter(|text| text.starts_with("TRISTREAM_"));
    let names = read.filter_map(|rest| rest.split('"').next()).chain(ours);
    let is_name = |name: &&str| name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
    names.filter(is_name).filter(|name| !NOT_OURS.contains(name)).collect()
}

/// Variables that are missing on the page, that nothing reads, or whose defaults are others.
fn variable_faults(page: &Page, sources: &str) -> Vec<String> {
    let rows = rows(&page.tables(), ["variable", "default"]);
    let told: BTreeSet<&str> = rows.iter().filter_map(|[name, _]| literal(name)).collect();
    let missing = variables(sources).into_iter().filter(|name| !told.contains(name));
    let mut faults: Vec<String> = missing.map(|name| format!("{name} is in no row")).collect();
    let unread = told.iter().filter(|name| !sources.contains(&format!("\"{name}\"")));
    faults.extend(unread.map(|name| format!("nothing reads {name}")));
    for arg in client_arguments(&cli::command()) {
        let (Some(name), Some(default)) = (arg.get_env(), fixed_default(arg)) else { continue };
        let name = name.to_string_lossy();
        let row = [format!("`{name}`"), format!("`{default}`")];
        if !rows.contains(&row) {
            faults.push(format!("{name} has another default: {default}"));
        }
    }
    faults
}

/// The page, followed by the one that has the variables of the tests.
fn configuration() -> Page {
    let path = "docs/reference/configuration.md";
    Page { path: path.into(), text: [path, "CONTRIBUTING.md"].map(super::page::read).join("\n") }
}

#[test]
fn every_key_is_on_the_page_with_its_default() {
    let faults = key_faults(&configuration());
    assert!(faults.is_empty(), "docs/reference/configuration.md:\n{}", faults.join("\n"));
}

#[test]
fn every_flag_of_a_node_is_on_the_page_with_its_default() {
    let faults = flag_faults(&configuration());
    assert!(faults.is_empty(), "docs/reference/configuration.md:\n{}", faults.join("\n"));
}

#[test]
fn every_variable_is_on_the_page() {
    let faults = variable_faults(&configuration(), &sources());
    assert!(faults.is_empty(), "docs/reference/configuration.md:\n{}", faults.join("\n"));
}

#[test]
fn a_node_takes_the_examples_of_all_pages() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("node.toml");
    let blocks: Vec<_> = pages().iter().flat_map(Page::blocks).collect();
    // Others show a part of a file.
    let whole = blocks.iter().filter(|it| it.language == "toml" && it.text.contains("[[nodes]]"));
    for example in whole {
        fs::write(&path, &example.text).expect("written");
        Config::load(&path).unwrap_or_else(|error| panic!("{error:#}:\n{}", example.text));
    }
}

mod faults_are_found {
    //! Each on a page that has been right before.

    use super::*;

    /// The page with one text in the place of another.
    fn changed(old: &str, new: &str) -> Page {
        let page = configuration();
        assert!(page.text.contains(old), "the page has no {old}");
        Page { text: page.text.replacen(old, new, 1), ..page }
    }

    #[test]
    fn of_keys() {
        for (old, new) in [
            ("| `iterator_seconds` | `300`", "| `iterator_seconds` | `301`"),
            ("| `iterator_seconds` | `300`", "| `iterator_seconds` | none"),
            ("| `iterator_seconds`", "| `iterator_minutes`"),
            ("`TRISTREAM_DATA_DIR` | required", "`TRISTREAM_DATA_DIR` | `\".\"`"),
            ("`TRISTREAM_FAULT_TOKEN` | none", "`TRISTREAM_FAULT_TOKEN` | required"),
            ("| `raft.heartbeat_ms`", "| `heartbeat_ms`"),
        ] {
            assert!(!key_faults(&changed(old, new)).is_empty(), "{new}");
        }
    }

    #[test]
    fn of_flags() {
        for (old, new) in [
            ("| `--respawn` |", "| `--restart` |"),
            ("| flag of `up` |", "| flag of `node` and `up` |"),
            ("| | `4567`", "| | `4568`"),
            ("| `TRISTREAM_UP_DIR`", "| `TRISTREAM_DATA_DIR`"),
            ("| `quotas` |", "| `quota` |"),
        ] {
            assert!(!flag_faults(&changed(old, new)).is_empty(), "{new}");
        }
    }

    #[test]
    fn of_variables() {
        let sources = sources();
        for (old, new) in [
            ("| `TRISTREAM_SEED` |", "| `TRISTREAM_SEEDS` |"),
            ("| `NO_COLOR` |", "| `NO_COLOURS` |"),
            ("`127.0.0.1:5567,127.0.0.1:5568,", "`127.0.0.1:5567,127.0.0.1:5569,"),
        ] {
            assert!(!variable_faults(&changed(old, new), &sources).is_empty(), "{new}");
        }
    }
}
