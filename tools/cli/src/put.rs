//! `tristream put`: stores one record, or each line or row of a file as a record.

mod format;
mod input;
mod ledger;
mod lines;
mod tally;

use std::future::ready;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::io::AsyncRead;
use tokio::time::Instant;
use tristream_client::{Client, Producer, StreamDescription};
use tristream_proto::domain::{PartitionKey, Record, StreamName};

use super::binary::Binary;
use super::endpoints::{Endpoints, explain, fate};
use super::recording::Recording;
use super::{screen, shell};
use format::{Content, Format, Item, KeyField, Parser};
use input::Input;
use ledger::{Ledger, Outcome};
use lines::{Lines, Mode};
use tally::Tally;

/// What `--help` adds to the flags.
const HELP: &str = "\
With --file or `-`, each line is a record, without its line ending. An empty line is also a record,
except with --key-field or --format. Lines with the same key are stored in order. Each line that was
not acknowledged is reported on standard error as \"not stored\" or \"may be stored\". The exit code
is 0 only if every record was acknowledged.

With --format csv, each row is a record and is stored as written, even if it spans lines. The
header, any titles above it and blank rows are not stored. Quotes and surrounding spaces are removed
from the key.

Text is stored unchanged, except that a byte-order mark is removed, and UTF-16 that has one is
converted to UTF-8. A line ends with LF or CRLF, and a CSV row also with CR. Binary input, such as a
compressed file, is rejected.

Examples:
  tristream put orders 'hello' --key customer-1
  tristream put orders --file access.log --key-field 1
  tristream put orders --file orders.csv --format csv --key-field customer
  tristream put orders --file orders.jsonl --format jsonl --key-field customer.id
  gzip -dc access.log.1.gz | tristream put orders -
  journalctl -f | tristream put logs -";

/// Arguments of `tristream put`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP, group(clap::ArgGroup::new("fields").multiple(true)))]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Name of the stream.
    stream: StreamName,
    /// Data of one record, or `-` to store each line of standard input.
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    data: Option<String>,
    /// Store each line of this file as a record. `-` is standard input.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Accept any input, and store the exact bytes between line feeds.
    #[arg(long)]
    binary: bool,
    /// Partition key of every record. Without --key and --key-field the key is a hash of the data,
    /// which spreads the records over the shards.
    #[arg(long, conflicts_with = "key_field")]
    key: Option<String>,
    /// Take the partition key from this field of each record: its number, starting at 1, or its
    /// name with --format. Dots in a name select nested JSON members.
    #[arg(long, value_name = "N|NAME", group = "fields")]
    key_field: Option<KeyField>,
    /// Format of the input. By default each line is a record, and quotes have no meaning.
    #[arg(long, value_enum, group = "fields", conflicts_with = "binary")]
    format: Option<Format>,
    /// Field separator. By default, white space; with --format csv, a comma, semicolon, tab or
    /// vertical bar is detected.
    #[arg(long, requires = "fields")]
    delimiter: Option<String>,
    /// With --format csv: the input has no header, so its first row is a record.
    #[arg(long, requires = "format")]
    no_header: bool,
    /// Print JSON. For a file: an object per line as soon as its outcome is known, and the totals
    /// at the end.
    #[arg(long)]
    json: bool,
    /// Append all records and their outcomes to this file, for `tristream verify`.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = args.endpoints.client()?;
    let from_lines = match (&args.file, args.data.as_deref()) {
        (Some(path), _) => Some(path.clone()),
        (None, Some("-")) => Some(PathBuf::from("-")),
        _ => None,
    };
    match from_lines {
        Some(path) => put_lines(&client, &args, &path).await,
        None => put_one(&client, &args).await,
    }
}

async fn put_one(client: &Client, args: &Args) -> anyhow::Result<ExitCode> {
    let record = args.only_record()?;
    let mut recording =
        Recording::open_if(args.history.as_ref(), "put", &args.stream, &args.endpoints).await?;
    if let Some(recording) = &mut recording {
        recording.shards(&*describe(client, args).await?)?;
        recording.invoke(1, &record)?;
        recording.flush()?;
    }

    let outcome = async {
        if recording.is_none() {
            crate::stream::say_meant(
                &args.stream,
                &client.describe_stream(&args.stream).await?.name,
            );
        }
        client.put(&args.stream, record).await
    };
    let outcome = outcome.await;

    if let Some(recording) = &mut recording {
        recording.outcome(1, &outcome)?;
        recording.flush()?;
    }
    let number = outcome.map_err(|error| {
        let fate = fate(&error);
        anyhow!("{fate}: {:#}", explain(error, &args.endpoints))
    })?;

    if args.json {
        let shard = number.shard.to_string();
        let number = number.to_string();
        screen::line(json!({ "shard": shard, "sequence_number": number }).to_string())?;
    } else {
        screen::line(format!("{} {number}", number.shard))?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn describe(client: &Client, args: &Args) -> anyhow::Result<Arc<StreamDescription>> {
    let described = client.describe_stream(&args.stream).await;
    let described = described.inspect(|it| crate::stream::say_meant(&args.stream, &it.name));
    described.map_err(|error| explain(error, &args.endpoints))
}

async fn put_lines(client: &Client, args: &Args, path: &Path) -> anyhow::Result<ExitCode> {
    let parser = args.parser()?;
    let (input, bytes): (Box<dyn AsyncRead + Send + Unpin>, Option<u64>) = if path == "-" {
        (Box::new(tokio::io::stdin()), None)
    } else {
        let open = tokio::fs::File::open(path).await;
        let file = open.with_context(|| format!("cannot read {}", path.display()))?;
        let bytes = file.metadata().await.ok().filter(|m| m.is_file()).map(|m| m.len());
        (Box::new(file), bytes)
    };
    let mut recording =
        Recording::open_if(args.history.as_ref(), "put", &args.stream, &args.endpoints).await?;
    if let Some(recording) = &mut recording {
        recording.shards(&*describe(client, args).await?)?;
    }
    let producer =
        client.producer(&args.stream).await.map_err(|error| explain(error, &args.endpoints))?;
    let began = Instant::now();
    let mut ledger = Ledger::new(Tally::new(args.json), progress_bar(bytes), recording);
    let input = Input::new(Lines::new(input, args.mode()), parser);
    let read = send_all(args, input, producer, &mut ledger).await;
    let read = match read {
        // Nothing was sent, so there is nothing to count.
        Err(input::Error::Binary(binary)) => bail!(refusal(binary, path, &args.stream)),
        Err(input::Error::Format(why)) => bail!("nothing was stored: {why}"),
        Err(input::Error::Io(error)) => Err(error),
        Ok(()) => Ok(()),
    };
    let tally = ledger.close(began.elapsed())?;
    read.with_context(|| format!("cannot read {} to the end", path.display()))?;
    Ok(if tally.all_acked() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The message for a user who puts a binary file. The path `-` is standard input.
fn refusal(binary: Binary, path: &Path, stream: &StreamName) -> String {
    let (name, file) = if path == "-" {
        ("standard input".to_owned(), "FILE".to_owned())
    } else {
        (path.display().to_string(), shell::quoted(path))
    };
    let advice = binary.command.map(|command| {
        format!(
            "put its lines with `{command} {file} | tristream put {stream} -` \
             and your other flags, or "
        )
    });
    let advice = advice.unwrap_or_default();
    format!("{name} is {}: {advice}add --binary to store its bytes unchanged", binary.what)
}

type Waiting = FuturesUnordered<BoxFuture<'static, Outcome>>;

/// Sends every line and enters every outcome in the ledger. After an interrupt it reads no more
/// lines, but still waits for the outcomes of those that it sent. Fails if the input cannot be
/// read.
async fn send_all(
    args: &Args,
    mut input: Input,
    producer: Producer,
    ledger: &mut Ledger,
) -> Result<(), input::Error> {
    // No bound of its own is needed: the producer bounds the bytes of the records that wait.
    let mut outbox = Outbox { producer, entered: Vec::new(), waiting: Waiting::new() };
    let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());

    let read = loop {
        let item = tokio::select! {
            biased;
            _ = &mut interrupt => {
                ledger.interrupted();
                break Ok(());
            }
            Some(outcome) = outbox.waiting.next(), if !outbox.waiting.is_empty() => {
                ledger.account(outcome);
                continue;
            }
            item = input.next() => item,
            // The recording gathers lines only while more are at hand.
            () = ready(()), if ledger.has_unwritten() || !outbox.entered.is_empty() => {
                if !outbox.send_entered(ledger).await {
                    break Ok(());
                }
                continue;
            }
        };

        let (number, bytes, content) = match item {
            Ok(Some(Item::Record { line, bytes, content })) => (line, bytes, content),
            Ok(Some(Item::Note(note))) => {
                ledger.note(&note);
                continue;
            }
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        };

        match content.and_then(|content| args.record(content)) {
            Err(reason) => ledger.unsent(number, bytes, reason),
            Ok(record) => {
                ledger.invoke(number, &record);
                outbox.entered.push((number, bytes, record));
                if !ledger.can_gather_more() && !outbox.send_entered(ledger).await {
                    break Ok(());
                }
            }
        }
    };

    outbox.send_entered(ledger).await;
    while let Some(outcome) = outbox.waiting.next().await {
        ledger.account(outcome);
        while let Some(Some(outcome)) = outbox.waiting.next().now_or_never() {
            ledger.account(outcome);
        }
        ledger.flush();
    }
    outbox.producer.close().await;
    read
}

/// The records on their way.
struct Outbox {
    producer: Producer,
    /// Those that are in the ledger and not sent yet, each after its line and its size.
    entered: Vec<(u64, usize, Record)>,
    waiting: Waiting,
}

impl Outbox {
    /// Writes the recording, and then sends its new records. `false` if it could not be written.
    async fn send_entered(&mut self, ledger: &mut Ledger) -> bool {
        let entered = self.entered.drain(..);
        if !ledger.flush() {
            return false;
        }
        for (number, bytes, record) in entered {
            let receipt = send(&self.producer, record, &mut self.waiting, ledger).await;
            self.waiting.push(Box::pin(async move { (number, bytes, receipt.outcome().await) }));
        }
        true
    }
}

/// Sends a record. While the producer is full, enters outcomes of earlier records in the ledger.
async fn send(
    producer: &Producer,
    record: Record,
    waiting: &mut Waiting,
    ledger: &mut Ledger,
) -> tristream_client::Receipt {
    let mut send = std::pin::pin!(producer.send(record));
    loop {
        tokio::select! {
            biased;
            receipt = &mut send => return receipt,
            Some(outcome) = waiting.next(), if !waiting.is_empty() => ledger.account(outcome),
        }
    }
}

/// A progress bar, which is shown only on a terminal.
fn progress_bar(bytes: Option<u64>) -> ProgressBar {
    if !std::io::stderr().is_terminal() || screen::colours_refused() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match bytes {
        Some(bytes) => {
            (ProgressBar::new(bytes), "{bar:30} {percent:>3}% {msg} {binary_bytes_per_sec}")
        }
        None => (ProgressBar::new_spinner(), "{spinner} {msg} {binary_bytes_per_sec}"),
    };
    bar.enable_steady_tick(Duration::from_millis(200));
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

impl Args {
    fn mode(&self) -> Mode {
        match self.format {
            _ if self.binary => Mode::Binary,
            Some(Format::Csv) => Mode::Csv,
            _ => Mode::Text,
        }
    }

    fn parser(&self) -> anyhow::Result<Parser> {
        let key = self.key_field.clone();
        let delimiter = self.delimiter.as_deref();
        Parser::new(self.format, key, delimiter, !self.no_header).map_err(|why| anyhow!(why))
    }

    fn record(&self, Content { key, data }: Content) -> Result<Record, String> {
        let key = key.or_else(|| self.key.clone()).unwrap_or_else(|| hash(&data));
        let partition_key = PartitionKey::new(&key).ok_or_else(|| {
            let flaw = if key.is_empty() { "empty" } else { "too long" };
            format!("its key is {flaw}; a partition key has 1 to 256 characters")
        })?;
        Ok(Record { partition_key, explicit_hash_key: None, origin: None, data: data.into() })
    }

    /// The record for the data on the command line.
    fn only_record(&self) -> anyhow::Result<Record> {
        if self.format == Some(Format::Csv) {
            bail!("--format csv reads a table: name it with --file, or use `-` for standard input");
        }
        let mut parser = self.parser()?;
        parser.push(self.data.as_deref().unwrap_or_default().into())?;
        loop {
            match parser.pop().context("the data is blank, so it has no fields")? {
                Item::Note(_) if self.key_field.is_none() => {}
                Item::Note(note) => screen::say(format!("tristream: {note}")),
                Item::Record { content, .. } => {
                    return content.and_then(|it| self.record(it)).map_err(|why| anyhow!(why));
                }
            }
        }
    }
}

/// A short hash of the data, as its partition key.
fn hash(data: &[u8]) -> String {
    hex::encode(&Sha256::digest(data)[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_key_is_a_hash_of_the_data() {
        assert_eq!(hash(b"abc"), "ba7816bf8f01cfea");
    }
}
