//! Makes a subcommand of each fault in the catalog, and reads its flags. Pure.

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Subcommand};
use serde_json::{Value, json};
use tristream_client::domain::StreamName;
use tristream_faults::{Fault, Kind, Parameter, Scope, Unit};

use crate::when;

/// A flipped bit has no duration, but stays in the list of faults for this long.
const FLIP_LISTED_MS: u64 = 10_000;

/// A fault, and the nodes that get it: all, if none is named.
#[derive(Debug)]
pub(super) struct Injection {
    pub(super) nodes: Vec<String>,
    pub(super) fault: Fault,
}

/// Pause, kill and wipe have their own flags, because they also act on a local `tristream up`.
fn kinds() -> impl Iterator<Item = Kind> {
    Kind::ALL.iter().copied().filter(|kind| !matches!(kind, Kind::Pause | Kind::Kill | Kind::Wipe))
}

impl Subcommand for Injection {
    fn augment_subcommands(command: Command) -> Command {
        command.subcommands(kinds().map(subcommand))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Injection::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        kinds().any(|kind| kind.to_string() == name)
    }
}

impl FromArgMatches for Injection {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Injection, clap::Error> {
        let missing = || clap::Error::new(ErrorKind::MissingSubcommand);
        let (name, flags) = matches.subcommand().ok_or_else(missing)?;
        read(name, flags).map_err(|why| clap::Error::raw(ErrorKind::ValueValidation, why))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Injection::from_arg_matches(matches)?;
        Ok(())
    }
}

fn read(name: &str, flags: &ArgMatches) -> anyhow::Result<Injection> {
    let kind: Kind = name.parse()?;
    let list = |id| flags.get_many::<String>(id).map(|names| Vec::from_iter(names.cloned()));

    let mut members = json!({ "fault": kind });
    for parameter in kind.spec().parameters {
        members[parameter.member] = json!(flags.get_one::<Value>(parameter.member));
    }
    if kind.needs_stream() {
        members["stream"] = json!(flags.get_one::<StreamName>("stream"));
    }
    if kind.spec().scope == Scope::Links {
        members["az"] = json!(list("from"));
        members["direction"] = json!(flags.get_one::<String>("direction"));
    }

    let mut fault: Fault = serde_json::from_value(members)?;
    fault.for_ms =
        if kind.destroys() { Some(FLIP_LISTED_MS) } else { flags.get_one("for").copied() };
    if kind.cuts_power() {
        fault.after_ms = kind.notice().map(|notice| notice.as_millis() as u64);
    }
    Ok(Injection { nodes: list("nodes").unwrap_or_default(), fault })
}

fn subcommand(kind: Kind) -> Command {
    let spec = kind.spec();
    let mut flags = vec![nodes_flag(kind)];

    if kind.needs_stream() {
        let help = "The affected stream";
        let stream = Arg::new("stream").long("stream").value_name("STREAM").help(help);
        flags.push(stream.required(true).value_parser(|name: &str| name.parse::<StreamName>()));
    }
    if spec.scope == Scope::Links {
        let help = "Affect only messages between --az and these zones. By default, all other zones";
        flags.push(list_flag("from").long("from").value_name("ZONE").help(help));

        let help = "Affect only messages that the nodes in --az send (to) or receive (from)";
        let direction = Arg::new("direction").long("direction").value_name("DIRECTION").help(help);
        flags.push(direction.value_parser(["both", "to", "from"]).default_value("both"));
    }
    if !kind.destroys() {
        let help = "End the fault after this time, such as 30s or 2m. At most 10m";
        let time = Arg::new("for").long("for").value_name("TIME").help(help);
        flags.push(time.value_parser(millis).default_value("60s"));
    }
    flags.extend(spec.parameters.iter().map(parameter_flag));

    let command = Command::new(lasting(kind.to_string())).about(spec.summary).args(flags);
    command.after_help(format!("Example:\n  {}", example(kind)))
}

/// Clap takes only static names and defaults, and a process builds its command line once.
fn lasting(text: String) -> &'static str {
    text.leak()
}

fn list_flag(id: &'static str) -> Arg {
    Arg::new(id).action(ArgAction::Append).value_delimiter(',')
}

fn nodes_flag(kind: Kind) -> Arg {
    if kind.destroys() {
        return Arg::new("nodes").value_name("NODE").required(true).help("Name of the node");
    }

    let flag = list_flag("nodes").long("az").visible_alias("node").value_name("NAME");
    if kind.hits_all_by_default() {
        flag.help("Affect only these nodes. By default, all nodes")
    } else {
        flag.required(true).help("The names of the nodes that get the fault")
    }
}

fn parameter_flag(parameter: &Parameter) -> Arg {
    let unit = parameter.unit;
    let usual = unit.text(*parameter.usual.end());
    let max = unit.text(*parameter.bounds.end());
    let value_name = match unit {
        Unit::Milliseconds => "TIME",
        Unit::Percent => "SHARE",
        Unit::Plain => "NUMBER",
    };

    Arg::new(parameter.member)
        .long(parameter.flag)
        .value_name(value_name)
        .help(format!("{}, such as {usual}. At most {max}", parameter.help))
        .allow_hyphen_values(*parameter.bounds.start() < 0)
        .value_parser(move |text: &str| value(unit, text))
        .required(parameter.default.is_none())
        .default_value(parameter.default.map(|value| lasting(unit.text(value))))
}

fn example(kind: Kind) -> String {
    let mut line = format!("tristream fault {kind}");
    if kind.destroys() {
        line += " az-b";
    } else if !kind.hits_all_by_default() {
        line += " --az az-b";
    }
    if kind.needs_stream() {
        line += " --stream orders";
    }
    for Parameter { flag, unit, usual, .. } in kind.spec().parameters {
        line += &format!(" --{flag} {}", unit.text(*usual.end()));
    }
    line
}

/// Reads the value of a parameter. The node checks its bounds.
fn value(unit: Unit, text: &str) -> Result<Value, String> {
    match unit {
        Unit::Milliseconds => match text.strip_prefix('-') {
            Some(time) => Ok(0_i64.saturating_sub_unsigned(millis(time)?).into()),
            None => Ok(millis(text)?.into()),
        },
        Unit::Percent => Ok(share(text)?.into()),
        Unit::Plain => Ok(text.parse::<i64>().map_err(|_| "expected a whole number")?.into()),
    }
}

/// Reads a time such as `100ms`, `30s` or `2m`, in milliseconds.
pub(super) fn millis(text: &str) -> Result<u64, String> {
    when::millis(text).ok_or_else(|| "expected a number with ms, s or m, such as 100ms".to_owned())
}

/// Reads `5%`, or a number up to 1.
fn share(text: &str) -> Result<f64, String> {
    let number = |text: &str| text.parse::<f64>().ok();
    let share = match text.strip_suffix('%') {
        Some(percent) => number(percent).map(|percent| percent / 100.0),
        None => number(text),
    };
    share
        .filter(|share| *share > 0.0 && *share <= 1.0)
        .ok_or_else(|| "expected a percentage such as 5%: more than 0%, at most 100%".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_shares_are_read() {
        assert_eq!(millis("100ms"), Ok(100));
        assert_eq!(millis("2s"), Ok(2_000));
        assert_eq!(millis("0ms"), Ok(0));
        for bad in ["ms", "1.5ms", "100", "-1ms", ""] {
            assert!(millis(bad).is_err(), "{bad}");
        }
        assert_eq!(share("5%"), Ok(0.05));
        assert_eq!(share("1"), Ok(1.0));
        for bad in ["0%", "101%", "2", "", "%", "NaN", "-1%"] {
            assert!(share(bad).is_err(), "{bad}");
        }
    }

    fn parsed(line: &str) -> Injection {
        let command = Injection::augment_subcommands(Command::new("fault"));
        let matches = command.try_get_matches_from(line.split(' ').skip(1)).unwrap();
        Injection::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn every_example_is_a_valid_fault() {
        for kind in kinds() {
            let mut fault = parsed(&example(kind)).fault;
            if kind.spec().scope == Scope::Links {
                fault.az = Some(vec!["az-a".to_owned()]);
            }
            fault.check_at(&["az-a".to_owned()]).unwrap();
        }
    }

    #[test]
    fn a_request_has_only_the_members_of_its_fault() {
        for (line, expected) in [
            ("stop --node a --for 2s", json!({"fault": "stop", "for_ms": 2_000})),
            (
                "power-loss --az a",
                json!({"fault": "power_loss", "after_ms": 500, "for_ms": 60_000}),
            ),
            (
                "flip-bit a --stream s",
                json!({"fault": "flip_bit", "stream": "s", "for_ms": 10_000}),
            ),
            (
                "clock-jump --az a --by -2m",
                json!({"fault": "clock_jump", "offset_ms": -120_000, "for_ms": 60_000}),
            ),
        ] {
            let injection = parsed(&format!("tristream fault {line}"));
            assert_eq!(injection.nodes, ["a"]);
            assert_eq!(json!(injection.fault), expected);
        }
    }
}
