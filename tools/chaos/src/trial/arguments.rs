//! The flags of `tristream trial`, and what follows from them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::value_parser;
use tristream_checker::recording::trial::testimony::IdRule;
use tristream_checker::recording::trial::{Kind, Terms};
use tristream_cli::endpoints::Endpoints;
use tristream_cli::{FaultToken, when};
use tristream_client::domain::StreamName;

use super::own_producer::Template;
use super::user::User;

const HELP: &str = "\
Each COMMAND is run by sh. It finds the stream in TRISTREAM_STREAM, and an endpoint in
AWS_ENDPOINT_URL through which the trial sees its calls. Without --producer, the trial puts records
with IDs, and looks for those in the consumer's output. See docs/guides/your-program.md.

Without --up, the cluster must run with faults enabled, and one of its nodes is killed for 3 s.

The exit status is 0 if nothing was found, 1 after a mistake, a broken promise or the failure of a
program, 2 if the trial could not begin or a line is bad, 3 if it has no verdict, and 130 if it was
interrupted.

Examples:
  tristream trial --up --consumer 'python3 billing.py'
  tristream trial --up --consumer ./bill --output 'psql -Atc \"select id from bills order by seq\"'
  tristream trial --producer ./put --ordered --id order.id --consumer ./work --consumers 2
  tristream trial --stream orders --listen 0.0.0.0:4570";

/// The value of `--output` which says that printing is the consumer's work.
const PRINTED: &str = "-";

/// Arguments of `tristream trial`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Arguments {
    /// The program that puts records. It is run again when it exits.
    #[arg(long, value_name = "COMMAND")]
    #[arg(required_unless_present_any = ["consumer", "output", "history", "listen"])]
    pub(super) producer: Option<String>,
    /// The program that processes records, until it is stopped.
    #[arg(long, value_name = "COMMAND")]
    pub(super) consumer: Option<String>,
    /// Run the consumer so many times at once, up to 16.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "consumer")]
    #[arg(value_parser = value_parser!(u8).range(1..=16))]
    pub(super) consumers: u8,
    /// A command that prints the ID of each record that the consumer has processed, in order. By
    /// default, the consumer's standard output counts; `-` says that printing is its work.
    #[arg(long, value_name = "COMMAND")]
    pub(super) output: Option<String>,
    /// The order of the output means nothing.
    #[arg(long)]
    pub(super) unordered: bool,
    /// Where the producer's records have their IDs: a field of their JSON such as `order.id`, or a
    /// regular expression between slashes. By default, a record's whole text is its ID.
    #[arg(long, value_name = "FIELD")]
    pub(super) id: Option<IdRule>,
    /// The data of the records that the trial puts, with {{id}}, and optionally {{key}} and
    /// {{number}}. `@FILE` reads it from a file.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["producer", "id", "history"])]
    pub(super) template: Option<Template>,
    /// Demand that the producer's records of one key are stored in the order of its calls.
    #[arg(long)]
    pub(super) ordered: bool,
    /// Demand that no record is processed twice, even after a restart or an unknown outcome.
    #[arg(long)]
    pub(super) exactly_once: bool,
    /// Like --exactly-once, also for a record that is stored twice, as by an SDK's retry at AWS.
    #[arg(long)]
    pub(super) idempotent: bool,
    /// Accept these mistakes, such as processed_twice.
    #[arg(long, value_name = "MISTAKE", value_delimiter = ',')]
    pub(super) allow: Vec<Kind>,
    /// Run a temporary cluster for this trial.
    #[arg(long)]
    pub(super) up: bool,
    /// With --up, the region of the cluster.
    #[arg(long, value_name = "REGION", requires = "up")]
    pub(super) region: Option<String>,
    /// The name of the stream. If it exists, it is split and merged, and stays. By default, the
    /// trial has a new one.
    #[arg(long, value_name = "NAME")]
    pub(super) stream: Option<StreamName>,
    /// Also offer the endpoint here, for a program that has it built in or runs elsewhere. A port
    /// alone is on 127.0.0.1.
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = listen_address)]
    pub(super) listen: Option<SocketAddr>,
    /// A file to which programs that run elsewhere write their lines. Repeat the flag for each.
    #[arg(long, value_name = "FILE", requires = "stream")]
    #[arg(conflicts_with_all = ["producer", "consumer", "up"])]
    pub(super) history: Vec<PathBuf>,
    /// Run the programs as this user, by name or number. The trial must run as root.
    #[arg(long, value_name = "USER")]
    pub(super) user: Option<User>,
    /// Fail if a program makes no progress for this long.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = when::span)]
    pub(super) patience: Duration,
    /// Determines the order of the provocations. By default a random one, which is printed.
    #[arg(long)]
    pub(super) seed: Option<u64>,
    /// Where the programs' calls go on to. By default the endpoint of `up`, or else a node.
    #[arg(long, env = "TRISTREAM_URL", value_name = "URL")]
    pub(super) url: Option<String>,
    /// Write JUnit XML to this file, with a test case for each mistake and promise.
    #[arg(long, value_name = "FILE")]
    pub(super) junit: Option<PathBuf>,
    /// Print the result, or the error, as one JSON object.
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) token: FaultToken,
    #[command(flatten)]
    pub(super) endpoints: Endpoints,
}

fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let local = text.parse().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    local.or_else(|_| text.parse()).map_err(|_| "expected a port, or an address like 0.0.0.0:4570")
}

impl Arguments {
    /// Refuses the combinations that the definition of the flags cannot.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.stream.is_some() || self.producer.is_some() || self.consumer.is_some(),
            "programs that run elsewhere need --stream"
        );
        ensure!(
            !self.is_printing_the_work() || self.consumer.is_some(),
            "`--output -` needs --consumer"
        );
        ensure!(
            self.id.is_none() || !self.puts_itself(),
            "--id is for the records of your own producer: the trial knows the IDs of its own"
        );
        ensure!(
            self.user.is_none() || rustix::process::geteuid().is_root(),
            "--user needs a trial that runs as root"
        );
        Ok(())
    }

    pub(super) fn has_consumer(&self) -> bool {
        self.consumer.is_some() || self.output.is_some() || !self.history.is_empty()
    }

    /// Whether the trial is the producer.
    pub(super) fn puts_itself(&self) -> bool {
        let listens_to_producer =
            self.listen.is_some() && (self.id.is_some() || !self.has_consumer());
        self.producer.is_none() && self.history.is_empty() && !listens_to_producer
    }

    pub(super) fn is_printing_the_work(&self) -> bool {
        self.output.as_deref() == Some(PRINTED)
    }

    pub(super) fn output_command(&self) -> Option<&str> {
        self.output.as_deref().filter(|command| *command != PRINTED)
    }

    pub(super) fn terms(&self) -> Terms {
        Terms {
            all_processed: self.has_consumer(),
            is_at_least_once: !self.exactly_once && !self.idempotent,
            is_idempotent: self.idempotent,
            puts_are_ordered: self.ordered,
            output_is_unordered: self.unordered,
            allowed: self.allow.clone(),
            ..Terms::default()
        }
    }

    /// A report is made to be shared, and the user's commands may hold secrets.
    pub(super) fn command(&self, seed: u64) -> String {
        let terms = [
            (self.ordered, " --ordered"),
            (self.unordered, " --unordered"),
            (self.exactly_once, " --exactly-once"),
            (self.idempotent, " --idempotent"),
        ];
        let flags = terms.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag);
        format!("tristream trial --seed {seed}{} …", String::from_iter(flags))
    }
}
