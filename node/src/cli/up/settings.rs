//! Applies the flags of `tristream up` to the text of a `node.toml`.
//!
//! Pure. Invariant: only the values that the flags change are replaced, so comments and other keys
//! stay as the user wrote them, and the result is a valid configuration. Must not know files.

use std::net::IpAddr;
use std::ops::Range;

use anyhow::{Context, bail, ensure};
use toml::de::{DeTable, DeValue};
use tristream_proto::domain::Durability;
use tristream_server::config::{Config, NodeAddress};

use crate::cli::listen;
use crate::cli::tuning::{Switch, Tuning};

/// Keys that a flag must not change once a node has data, each with the harm that it would do.
const FIXED: [(&str, &str); 2] = [
    ("account", "the existing streams would no longer be visible"),
    ("region", "the existing streams would no longer be visible in their region"),
];
const RETENTION_KEY: &str = "retention_override_seconds";
/// The override that leaves retention periods as they are.
pub(super) const DAY_SECONDS: u64 = 24 * 60 * 60;

/// The entry of `allow_origins` that allows every web page.
pub(super) const ANY_ORIGIN: &str = "*";

/// The new text of a file, and the flags that changed it.
#[derive(Debug)]
pub(super) struct Edited {
    pub(super) text: String,
    pub(super) flags: Vec<&'static str>,
    /// The flags of an earlier start that lowered safety, and were not repeated.
    pub(super) reset: Vec<&'static str>,
    /// The value of `kinesis_listen` in the new text.
    pub(super) kinesis_listen: Option<String>,
}

/// Makes `text` agree with the flags and with the addresses in `nodes`. Appends the nodes that it
/// lacks.
pub(super) fn apply(
    text: &str,
    tuning: &Tuning,
    nodes: &[NodeAddress],
    listen: Option<IpAddr>,
) -> anyhow::Result<Edited> {
    let mut config = Config::parse(text)?;
    let kinesis_listen = kinesis_listen(&config, nodes, listen);
    let mut edited = Edited { text: text.to_owned(), flags: vec![], reset: vec![], kinesis_listen };

    for (at, old) in config.nodes.iter().enumerate() {
        let new = nodes.iter().find(|new| new.name() == old.name()).unwrap_or(old);
        let is_moved = listen::port(&old.kinesis) != listen::port(&new.kinesis);
        for (flag, key, old, new) in [
            (if is_moved { "--port" } else { "--listen" }, "kinesis", &old.kinesis, &new.kinesis),
            ("--peer-port", "peer", &old.peer, &new.peer),
        ] {
            if old != new {
                let span = span(&edited.text, |root| {
                    root.get("nodes")?.get_ref().get(at)?.get_ref().get(key)
                });
                let span = span.with_context(|| format!("cannot find nodes[{at}].{key}"))?;
                edited.text.replace_range(span, &toml::Value::from(new.as_str()).to_string());
                edited.flags.push(flag);
            }
        }
    }

    for new in nodes.iter().filter(|new| config.nodes.iter().all(|old| old.name() != new.name())) {
        edited.text += &entry(new);
        edited.flags.push("--nodes");
    }
    if let Some(address) = &edited.kinesis_listen
        && config.kinesis_listen != edited.kinesis_listen
    {
        set(&mut edited.text, "kinesis_listen", &address.as_str().into());
        edited.flags.push(if listen.is_some() { "--listen" } else { "--port" });
    }

    let given = tuning.given();
    let wanted = with_safe_values(tuning, &config);
    while let Some((setting, old)) = wanted.contradiction(&config) {
        let flag = setting.flag;
        let key = setting.key;
        let old = old.map_or(format!("no {key}"), |value| format!("{key} = {value}"));
        if let Some((_, harm)) = FIXED.iter().find(|(fixed, _)| *fixed == key) {
            bail!(
                "the saved settings have {old}, and if {flag} changed that, {harm}: \
                 omit the flag, or choose another --data-dir"
            );
        }

        let saved_day = config.retention_override_seconds.unwrap_or(DAY_SECONDS);
        if key == RETENTION_KEY && wanted.retention_override.is_some_and(|day| day < saved_day) {
            bail!(
                "the saved settings have {old}, and if {flag} shortened that, stored records could \
                 be deleted: omit the flag, edit the files of all nodes, or choose another --data-dir"
            );
        }

        let by_hand = || {
            format!(
                "{flag} cannot change {key} as it is written there: edit the files of all nodes"
            )
        };
        ensure!(!edited.flags.contains(&flag) && !edited.reset.contains(&flag), by_hand());
        set(&mut edited.text, key, &setting.value);
        config = Config::parse(&edited.text).ok().with_context(by_hand)?;

        let is_given = given.iter().any(|setting| setting.flag == flag);
        if is_given {
            edited.flags.push(flag);
        } else {
            edited.reset.push(flag);
        }
    }

    Config::parse(&edited.text)?.validate()?;
    Ok(edited)
}

/// The flags, and the safe value of each flag that lasts for one start and was not given.
fn with_safe_values(flags: &Tuning, saved: &Config) -> Tuning {
    let is_shortened = saved.retention_override_seconds.is_some_and(|day| day < DAY_SECONDS);
    let named_origins = saved.allow_origins.iter().filter(|entry| *entry != ANY_ORIGIN).cloned();
    Tuning {
        allow_origin: flags.allow_origin.clone().or_else(|| Some(named_origins.collect())),
        dedupe: flags.dedupe.or(Some(Switch::On)),
        durability: flags.durability.or(Some(Durability::default())),
        enable_faults: flags.enable_faults.or(Some(Switch::Off)),
        retention_override: flags.retention_override.or(is_shortened.then_some(DAY_SECONDS)),
        ..flags.clone()
    }
}

/// The text of one entry of `nodes`.
pub(super) fn entry(node: &NodeAddress) -> String {
    let NodeAddress { az, name, peer, kinesis } = node;
    let name = name.as_ref().map(|name| format!("name = \"{name}\"\n")).unwrap_or_default();
    format!("\n[[nodes]]\naz = \"{az}\"\n{name}peer = \"{peer}\"\nkinesis = \"{kinesis}\"\n")
}

/// The new value of `kinesis_listen`. Only a wildcard address needs the key, because it cannot be
/// given to clients.
fn kinesis_listen(old: &Config, nodes: &[NodeAddress], listen: Option<IpAddr>) -> Option<String> {
    let port = |nodes: &[NodeAddress]| {
        listen::port(&nodes.iter().find(|node| node.name() == old.name())?.kinesis)
    };
    let host = match (listen, &old.kinesis_listen) {
        (Some(ip), None) if !ip.is_unspecified() => return None,
        (Some(ip), _) => listen::as_host(ip),
        (None, Some(saved)) if listen::port(saved) == port(&old.nodes) => {
            listen::host(saved).to_owned()
        }
        // The user has put the node behind a proxy, or has no such key.
        (None, other) => return other.clone(),
    };
    Some(format!("{host}:{}", port(nodes)?))
}

/// Replaces the value of a key, which may be `table.key`, or adds the key below the comments at the
/// top.
fn set(text: &mut String, key: &str, value: &toml::Value) {
    let found = span(text, |root| match key.split_once('.') {
        Some((table, key)) => root.get(table)?.get_ref().get(key),
        None => root.get(key),
    });
    if let Some(span) = found {
        return text.replace_range(span, &value.to_string());
    }
    let mark = text.len() - text.trim_start_matches('\u{feff}').len();
    let comments = text[mark..].split_inclusive('\n').take_while(|line| line.starts_with('#'));
    text.insert_str(mark + comments.map(str::len).sum::<usize>(), &format!("{key} = {value}\n"));
}

/// Where the value that `find` chooses is written.
fn span(
    text: &str,
    find: impl for<'a, 'i> Fn(&'a DeValue<'i>) -> Option<&'a toml::Spanned<DeValue<'i>>>,
) -> Option<Range<usize>> {
    let root = DeValue::Table(DeTable::parse(text).ok()?.into_inner());
    find(&root).map(toml::Spanned::span)
}
