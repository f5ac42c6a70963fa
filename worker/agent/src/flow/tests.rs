//! Flows on real files, with a clock that the test sets and a destination that deduplicates as the
//! cluster does.

mod archives;
mod checkpoints;
mod dialect;
mod equal_lines;
mod examples;
mod formats;
mod inheritance;
mod model;
mod moved;
mod odd;
mod rejects;
mod rotations;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use flate2::write::GzEncoder;
use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::batch::Id;
use crate::config::Position;

struct World {
    root: TempDir,
    directory: Directory,
    settings: config::Flow,
    now: u64,
    /// The processes among which the flow looks for writers.
    processes: &'static str,
    stream_limit: usize,
    seen: BTreeSet<Id>,
    stored: Vec<String>,
}

impl World {
    fn new(pattern: &str) -> World {
        World::with(pattern, json!({}))
    }

    fn with(pattern: &str, mut settings: Value) -> World {
        // The tests write many checkpoints, which need not reach a disk.
        let root = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let directory = runtime.block_on(Directory::lock(root.path().join("state"))).unwrap();
        let mut flow = json!({
            "filePattern": pattern,
            "kinesisStream": "s",
            "initialPosition": "START_OF_FILE",
            "maxBufferSizeRecords": 3,
        });
        flow.as_object_mut().unwrap().append(settings.as_object_mut().unwrap());
        let settings = config::Flow::parse(flow, root.path()).unwrap();
        World {
            root,
            directory,
            settings,
            now: when::now().0,
            processes: "self",
            stream_limit: 1 << 20,
            seen: BTreeSet::new(),
            stored: vec![],
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn append(&mut self, name: &str, text: impl AsRef<[u8]>) {
        let file = File::options().append(true).create(true).open(self.path(name)).unwrap();
        self.write(&file, text);
    }

    /// Lets the last change of a directory be a second ago.
    fn backdate(&self, name: &str) {
        let time = UNIX_EPOCH + Duration::from_millis(self.now - 1_000);
        File::open(self.path(name)).unwrap().set_modified(time).unwrap();
    }

    fn write(&mut self, mut file: &File, text: impl AsRef<[u8]>) {
        file.write_all(text.as_ref()).unwrap();
        self.now = self.now.max(when::now().0) + 1;
        if !text.as_ref().is_empty() || file.metadata().unwrap().len() == 0 {
            file.set_modified(UNIX_EPOCH + Duration::from_millis(self.now)).unwrap();
        }
    }

    /// Does what gzip does to a file.
    fn compress(&mut self, name: &str) {
        let archive = format!("{name}.gz");
        self.append(&archive, gzip(&fs::read(self.path(name)).unwrap()));
        self.end_compression(name);
    }

    fn end_compression(&self, name: &str) {
        let modified = self.path(name).metadata().unwrap().modified().unwrap();
        File::open(self.path(&format!("{name}.gz"))).unwrap().set_modified(modified).unwrap();
        fs::remove_file(self.path(name)).unwrap();
    }

    /// Renames `log.1` to `log.2` and so on, and renames or copies `log` to `log.1`.
    fn rotate(&mut self, by_copy: bool) {
        for number in (1..40).rev() {
            let [old, new] = [number, number + 1].map(|it| self.path(&format!("log.{it}")));
            let _ = fs::rename(old, new);
        }
        if by_copy {
            self.append("log.1", fs::read(self.path("log")).unwrap_or_default());
        } else {
            fs::rename(self.path("log"), self.path("log.1")).unwrap();
        }
        File::create(self.path("log")).unwrap();
    }

    fn open(&self) -> anyhow::Result<Flow> {
        let vanished = Vanished::all(&self.directory, std::slice::from_ref(&self.settings));
        Flow::open(self.settings.clone(), &self.directory, &vanished, Metrics::default(), self.now)
    }

    fn start(&mut self) -> Flow {
        let mut flow = self.open().unwrap();
        flow.files.patience.writers.processes = self.processes;
        self.receive(&flow);
        flow
    }

    /// What a flow stores that starts now and runs for ten seconds.
    fn restart(&mut self) -> Vec<String> {
        let mut flow = self.start();
        self.drain(&mut flow, 10_000)
    }

    /// What a run with `--once` stores, and its error.
    fn once(&mut self) -> (Vec<String>, Option<String>) {
        let mut flow = self.start();
        self.finish(&mut flow)
    }

    fn finish(&mut self, flow: &mut Flow) -> (Vec<String>, Option<String>) {
        loop {
            self.now = self.now.max(when::now().0) + 100;
            let pass = flow.fill(self.now, true);
            self.complete(flow, 4);
            if pass == Pass::Done {
                let error = flow.judge_run().err().map(|it| it.to_string());
                return (std::mem::take(&mut self.stored), error);
            }
        }
    }

    fn receive(&mut self, flow: &Flow) {
        if let Some(batch) = flow.state.pending.as_ref().filter(|it| self.seen.insert(it.id)) {
            let lines = batch.entries.iter().map(|it| String::from_utf8_lossy(&it.data));
            self.stored.extend(lines.map(|line| line.trim_end().to_owned()));
        }
    }

    /// Runs the first `stages` of: fill, seal, send, settle.
    fn step(&mut self, flow: &mut Flow, stages: u8) -> Pass {
        let pass = flow.fill(self.now, false);
        self.complete(flow, stages);
        pass
    }

    fn complete(&mut self, flow: &mut Flow, stages: u8) {
        if flow.intake.stream_limit == StreamLimit::Wanted {
            flow.intake.stream_limit = StreamLimit::Known(self.stream_limit);
        }
        if stages > 1 && !flow.intake.buffer.is_empty() {
            flow.seal().unwrap();
        }
        if stages > 2 {
            self.receive(flow);
        }
        if stages > 3 {
            flow.settle().unwrap();
        }
    }

    /// Lets time pass, and returns what is stored until the flow has to wait.
    fn drain(&mut self, flow: &mut Flow, millis: u64) -> Vec<String> {
        self.now += millis;
        while matches!(self.step(flow, 4), Pass::Full | Pass::More) {}
        std::mem::take(&mut self.stored)
    }
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

/// The outcome of a run with `--once` that has sent these lines and succeeded.
fn sent(lines: &[&str]) -> (Vec<String>, Option<String>) {
    (lines.iter().map(|line| line.to_string()).collect(), None)
}

/// The entries in a flow's file of rejects.
fn rejected(flow: &Flow) -> Vec<Value> {
    let text = fs::read_to_string(&flow.intake.rejects.path).unwrap_or_default();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

proptest! {
    #![proptest_config(crate::seeded(64))]
    #[test]
    fn each_line_is_stored_once_and_in_order(
        by_copy in any::<bool>(),
        events in prop::collection::vec((0..7, 1..5_u8), 1..39),
    ) {
        let mut world = World::new("log*");
        let mut lines = vec![];
        world.append("log", "");
        let mut flow = world.start();
        let mut name = "log";
        for (event, number) in events {
            match event {
                0..=2 => {
                    for _ in 0..number {
                        lines.push(format!("line {}", lines.len()));
                        world.append(name, format!("{}\n", lines[lines.len() - 1]));
                    }
                    name = "log";
                }
                3 => {
                    world.rotate(by_copy);
                    // The writer may not have noticed yet.
                    name = if number > 2 && !by_copy { "log.1" } else { "log" };
                }
                4 => {
                    world.step(&mut flow, number);
                    flow = world.start();
                }
                _ => drop(world.step(&mut flow, 4)),
            }
        }
        prop_assert_eq!(world.drain(&mut flow, 100_000), lines);
    }
}

#[test]
fn a_last_line_waits_for_quiet_and_holds_back_the_next_file() {
    let mut world = World::new("log*");
    let mut flow = world.start();
    world.append("log", "a\nb");
    assert_eq!(world.drain(&mut flow, 4_000), ["a"]);
    assert_eq!(world.drain(&mut flow, 1_000), ["b"]);
    world.append("log", "\r\nc");
    world.rotate(false);
    world.append("log", "d\n");
    assert!(world.drain(&mut flow, 0).is_empty());
    assert_eq!(world.drain(&mut flow, 1_000), ["c", "d"]);
}

#[test]
fn a_file_is_followed_out_of_the_pattern() {
    let mut world = World::new("log");
    world.append("log", "a\n");
    let mut flow = world.start();
    world.rotate(false);
    world.append("log.1", "b\n");
    fs::remove_file(world.path("log.1")).unwrap();
    world.append("log", "c\n");
    assert_eq!(world.drain(&mut flow, 0), ["a", "b", "c"]);
    drop(flow);
    world.append("log", "d\n");
    world.rotate(false);
    world.append("log", "e\n");
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), ["d", "e"]);
    world.drain(&mut flow, 100_000);
    assert_eq!(flow.files.cursors().count(), 2);
}

#[test]
fn a_copy_that_is_seen_before_the_truncation_is_not_sent_again() {
    let mut world = World::new("log*");
    world.append("log", "a\n");
    let mut flow = world.start();
    world.append("log.1", "a\n");
    world.append("log", "b\n");
    assert_eq!(world.drain(&mut flow, 0), ["a", "b"]);
    fs::write(world.path("log"), "c\nd\ne\n").unwrap();
    assert_eq!(world.drain(&mut flow, 0), ["c", "d", "e"]);
    assert!(world.drain(&mut flow, 100_000).is_empty());
}

#[test]
fn a_restart_between_copy_and_truncation_repeats_nothing() {
    let mut world = World::new("log*");
    world.append("log", "a\n");
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), ["a"]);
    world.rotate(true);
    world.append("log", "b\n");
    // The copy is created in a later tick of the file system's clock than its original.
    std::thread::sleep(Duration::from_millis(20));
    world.append("log-copy", "b\n");
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), ["b"]);
    fs::write(world.path("log"), "c\n").unwrap();
    assert_eq!(world.drain(&mut flow, 100_000), ["c"]);
}

#[test]
fn what_is_skipped_cut_or_lost_is_counted() {
    let mut world = World::with("log*", json!({"truncateLongLines": true}));
    world.append("log.2.xz", b"\xfd7zXZ\0\nzip\n");
    world.append("log", format!("{}\na\nrest", "x".repeat(2 * config::LINE_BYTES_MAX)));
    let mut flow = world.start();
    let lengths: Vec<_> = world.drain(&mut flow, 0).iter().map(String::len).collect();
    assert_eq!(lengths, [(1 << 20) - 1, 1]);
    fs::write(world.path("log"), "b\n").unwrap();
    assert_eq!(world.drain(&mut flow, 0), ["b"]);
    let expected = "records sent: 0, records truncated: 1, files skipped: 1, bytes lost: 4";
    assert_eq!(flow.metrics.summary(), expected);
}

#[test]
fn only_the_first_start_begins_at_the_end() {
    let mut world = World::new("log*");
    world.settings.position = Position::End;
    world.append("log", "old\nhal");
    drop(world.start());
    world.append("log", "f\na\n");
    world.append("log-2", "b\n");
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), ["a", "b"]);
}

#[test]
fn more_files_than_may_be_open_are_read() {
    let mut world = World::new("log*");
    let lines: Vec<String> = (0..140).map(|number| format!("line {number}")).collect();
    lines.iter().for_each(|line| world.append(&format!("log {line}"), format!("{line}\n")));
    world.settings.batch.records_max = 500;
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), lines);
    world.append("log line 0", "more\n");
    assert_eq!(world.drain(&mut flow, 100), ["more"]);
}

/// Answers one request, and returns its invocation id and body.
async fn respond(listener: &TcpListener, status: u16, reply: &Value) -> (String, String) {
    let mut stream = BufReader::new(listener.accept().await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).await.unwrap() > 0);
    }
    let header = |name| head.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned();
    assert_eq!(header("x-amz-target: "), "Firehose_20150804.PutRecordBatch");
    assert!(header("authorization: ").contains("/firehose/aws4_request"));
    let mut body = vec![0; header("content-length: ").parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    let reply = reply.to_string();
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{reply}", reply.len());
    stream.write_all(response.as_bytes()).await.unwrap();
    (header("amz-sdk-invocation-id: "), String::from_utf8(body).unwrap())
}

#[tokio::test]
async fn a_call_is_repeated_unchanged_after_a_partial_failure_and_a_restart() {
    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        args: crate::Args,
    }
    let root = TempDir::new().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let path = |name| root.path().join(name).display().to_string();
    let config = json!({
        "firehose.endpoint": format!("http://{}", listener.local_addr().unwrap()),
        "awsAccessKeyId": "a",
        "awsSecretAccessKey": "b",
        "flows": [{"filePattern": path("log"), "deliveryStream": "d", "initialPosition": "START_OF_FILE", "logsAreDeleted": true}],
    });
    fs::write(path("agent.json"), config.to_string()).unwrap();
    fs::write(path("log"), "a\r\nb").unwrap();
    let words = ["agent", "--config", &path("agent.json"), "--state", &path("state"), "--once"];
    let run = || Box::pin(crate::run(<Command as clap::Parser>::parse_from(words).args));

    let partly = json!({"RequestResponses": [{}, {"ErrorCode": "ServiceUnavailableException"}]});
    let missing = json!({"__type": "ResourceNotFoundException"});
    let (ended, (first, second)) = tokio::join!(run(), async {
        (respond(&listener, 200, &partly).await, respond(&listener, 400, &missing).await)
    });
    assert!(ended.unwrap_err().to_string().contains("ResourceNotFoundException"));
    fs::remove_file(path("log")).unwrap();
    let stored = json!({"RequestResponses": [{}, {}]});
    let (ended, third) = tokio::join!(run(), respond(&listener, 200, &stored));
    assert_eq!(ended.unwrap(), ExitCode::SUCCESS);
    assert!(first == second);
    assert!(first == third);
    assert_eq!(
        first.1,
        r#"{"DeliveryStreamName":"d","Records":[{"Data":"YQo="},{"Data":"Ygo="}]}"#
    );
    assert_eq!(run().await.unwrap(), ExitCode::SUCCESS);

    let _held = Directory::lock(path("state").into()).await.unwrap();
    assert!(run().await.unwrap_err().to_string().contains("another agent"));
}
