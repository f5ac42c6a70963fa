//! The program `tristream` as a newcomer meets it: its version, a help text for each command, and
//! what becomes of its processes when their terminal is closed.
//!
//! This test also makes cargo build the program along with the tests: those of `cluster-tests`
//! start it.

#[path = "program/listening.rs"]
mod listening;
#[path = "program/records.rs"]
mod records;
#[path = "program/streams.rs"]
mod streams;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

const ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];

fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_tristream"))
}

fn tristream(arguments: &[&str]) -> Output {
    program().args(arguments).output().expect("tristream starts")
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn it_tells_its_version() {
    let told = stdout(&tristream(&["--version"]));
    let is_test_build = tristream_base::planted::COMPILED;
    let mark = if is_test_build { " (test build with planted bugs, all off)" } else { "" };
    assert_eq!(told.trim(), format!("tristream {}{mark}", env!("CARGO_PKG_VERSION")));
}

#[test]
fn every_command_explains_itself() {
    let help = stdout(&tristream(&["--help"]));
    let commands = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let commands = commands.take_while(|line| !line.is_empty());
    let names = commands.filter_map(|line| line.split_whitespace().next());
    let names: Vec<&str> = names.filter(|name| *name != "help").collect();
    assert!(names.contains(&"up"), "{help}");
    assert!(names.contains(&"put"), "{help}");
    for name in names {
        let output = tristream(&[name, "--help"]);
        assert!(output.status.success(), "{name}: {output:?}");
        assert!(stdout(&output).contains("Usage:"), "{name}: {output:?}");
    }
}

#[test]
fn a_command_that_does_not_exist_is_refused() {
    let output = tristream(&["upp"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("upp"), "{output:?}");
}

/// Reads until a line holds this text, and returns the line.
fn line_with(output: impl Read, text: &str) -> String {
    let mut lines = BufReader::new(output).lines().map_while(Result::ok);
    lines.find(|line| line.contains(text)).unwrap_or_else(|| panic!("it ended without {text:?}"))
}

/// The first of so many free ports in a row. `from` is below the ports that the system gives to
/// outgoing connections.
fn free_ports(from: u16, count: u16) -> u16 {
    // A child that another test is starting inherits the socket for a moment, so it must not
    // listen.
    let free = |port: u16| {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).and_then(|()| socket.bind(([127, 0, 0, 1], port).into())).is_ok()
    };
    let mut rows = (from..).step_by(count.into());
    rows.find(|&first| (first..first + count).all(free)).expect("free ports")
}

/// Does to a process what a closed terminal does. Its output must be closed already.
fn hang_up(process: &Child) {
    // Whoever runs the tests may ignore SIGHUP, as under `nohup`. Then all processes from here do.
    let shell = Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status();
    let is_ignored = shell.expect("a shell").success();
    let signal = if is_ignored { Signal::TERM } else { Signal::HUP };
    kill_process(Pid::from_child(process), signal).expect("signalled");
}

/// A cluster of `tristream up`. No process of it outlives a test, whether that fails or not.
struct Cluster {
    up: Child,
    directory: Arc<tempfile::TempDir>,
    /// Port of a node for Kinesis.
    port: u16,
    /// Address of a node for native clients.
    peer: String,
}

impl Cluster {
    /// Tests run at the same time, so each has a `slot` of its own for its ports.
    fn start(slot: u16) -> Cluster {
        Cluster::start_in(Arc::new(tempfile::tempdir().expect("a directory")), slot, &[])
    }

    fn start_in(directory: Arc<tempfile::TempDir>, slot: u16, flags: &[&str]) -> Cluster {
        let first = free_ports(10_000 + (std::process::id() % 18_000) as u16 + 100 * slot, 6);
        let up = program()
            .args(["up", "--port", &first.to_string(), "--peer-port", &(first + 3).to_string()])
            .args(flags)
            .arg("--data-dir")
            .arg(directory.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("tristream starts");
        let peer = format!("127.0.0.1:{}", first + 3);
        let mut cluster = Cluster { up, directory, port: first, peer };
        line_with(cluster.up.stdout.take().expect("piped"), "ready");
        cluster
    }

    /// Runs a command against the cluster, with this standard input.
    fn run(&self, arguments: &str, input: &[u8]) -> Output {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(input).expect("written");
        let mut command = program();
        command.args(arguments.split(' ')).args(["--endpoint", &self.peer]);
        command.stdin(file.reopen().expect("readable")).output().expect("tristream starts")
    }

    /// The same, for a command that must succeed.
    #[track_caller]
    fn succeed(&self, arguments: &str, input: &[u8]) -> Output {
        let output = self.run(arguments, input);
        assert!(output.status.success(), "{arguments}: {output:?}");
        output
    }

    fn pid_file(&self, zone: &str) -> PathBuf {
        self.directory.path().join(zone).join("node.pid")
    }

    /// The process id of a node, unless it has ended in good order.
    fn node(&self, zone: &str) -> Option<String> {
        Some(fs::read_to_string(self.pid_file(zone)).ok()?.trim().to_owned())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if matches!(self.up.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.up), Signal::TERM);
            let _ = self.up.wait();
        }
        for node in ZONES.iter().filter_map(|zone| self.node(zone)) {
            let pid = node.parse().ok().and_then(Pid::from_raw);
            let _ = pid.map(|pid| kill_process(pid, Signal::KILL));
        }
    }
}

#[test]
fn a_cluster_of_up_as_a_newcomer_meets_it() {
    let cluster = Cluster::start(0);
    localhost_answers_at_both_of_its_addresses(&cluster);
    put_stores_lines_of_text_and_nothing_else(&cluster);
    the_next_up_names_every_process(&cluster);
    a_node_that_moved_is_told_from_a_dead_one(&cluster);
    a_node_left_alone_says_so_everywhere(&cluster);
    a_closed_terminal_ends_all(cluster);
}

#[test]
fn a_later_start_can_enable_faults_and_move_the_ports() {
    let partition = "fault partition --az az-b --for 1s";
    let first = Cluster::start(1);
    first.succeed("stream create orders --shards 1 --wait", b"");
    first.succeed("put orders kept", b"");
    assert!(stderr(&first.run(partition, b"")).contains("--enable-faults"));
    let directory = first.directory.clone();
    drop(first);
    let second = Cluster::start_in(directory, 2, &["--enable-faults"]);
    let read = second.succeed("tail orders --from trim-horizon --no-follow --raw", b"");
    assert_eq!(stdout(&read), "kept\n");
    second.succeed(partition, b"");
}

fn localhost_answers_at_both_of_its_addresses(cluster: &Cluster) {
    let has_v6 = TcpListener::bind("[::1]:0").is_ok();
    for host in ["127.0.0.1", "::1"].iter().take(if has_v6 { 2 } else { 1 }) {
        let mut stream = TcpStream::connect((*host, cluster.port)).expect("it listens");
        stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").expect("asked");
        line_with(stream, "200 OK");
    }
}

fn put_stores_lines_of_text_and_nothing_else(cluster: &Cluster) {
    let run = |arguments: &str, input: Stdio| {
        let mut command = program();
        command.args(arguments.split(' ')).args(["--endpoint", &cluster.peer]).stdin(input);
        command.output().expect("tristream starts")
    };
    let created = run("stream create orders --wait", Stdio::null());
    assert!(created.status.success(), "{created:?}");
    let utf16: Vec<u8> = "\u{feff}grün\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (input, refusal) in [(&b"\x1f\x8b\x08\0\n\n"[..], Some("gzip -dc ")), (&utf16[..], None)] {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(input).expect("written");
        let path = file.path().to_str().expect("UTF-8");
        let by_name = run(&format!("put orders --file {path}"), Stdio::null());
        let by_input = run("put orders -", file.reopen().expect("readable").into());
        for output in [by_name, by_input] {
            assert_eq!(output.status.success(), refusal.is_none(), "{output:?}");
            assert!(stderr(&output).contains(refusal.unwrap_or_default()), "{output:?}");
        }
    }
    let read = run("tail orders --from trim-horizon --no-follow --raw", Stdio::null());
    assert_eq!(stdout(&read), "grün\ngrün\n");
}

fn the_next_up_names_every_process(cluster: &Cluster) {
    let nodes = ZONES.map(|zone| cluster.node(zone).expect("it runs"));
    let directory = cluster.directory.path().to_str().expect("UTF-8");
    let output = tristream(&["up", "--data-dir", directory]);
    let command = format!("`kill {} {}`", cluster.up.id(), nodes.join(" "));
    assert!(!output.status.success(), "{output:?}");
    assert!(stderr(&output).contains(&command), "{output:?}");
}

/// The settings of the others name the address that the node had.
fn a_node_that_moved_is_told_from_a_dead_one(cluster: &Cluster) {
    let node = cluster.node("az-c").expect("it runs").parse().expect("a number");
    kill_process(Pid::from_raw(node).expect("a process"), Signal::TERM).expect("signalled");
    until(|| cluster.node("az-c").is_none().then_some(()));
    let config = cluster.directory.path().join("az-c/node.toml");
    let old = cluster.port + 5;
    let new = free_ports(cluster.port + 6, 1);
    let settings = fs::read_to_string(&config).expect("settings");
    let settings = settings.replace(&format!(":{old}\""), &format!(":{new}\""));
    fs::write(&config, settings).expect("written");
    let mut moved = program();
    moved.args(["node", "--config"]).arg(&config).stdout(Stdio::null()).stderr(Stdio::null());
    let mut moved = moved.spawn().expect("tristream starts");
    std::thread::spawn(move || moved.wait());
    let told = format!("settings is 127.0.0.1:{old}, but it is running and reaches this node");
    until(|| {
        let status = stdout(&tristream(&["status", "--endpoint", &cluster.peer]));
        status.contains(&told).then_some(())
    });
}

fn a_node_left_alone_says_so_everywhere(cluster: &Cluster) {
    for node in ["az-b", "az-c"].map(|zone| cluster.node(zone).expect("it runs")) {
        let node = Pid::from_raw(node.parse().expect("a number")).expect("a process");
        kill_process(node, Signal::TERM).expect("signalled");
    }
    let silent = "no majority: az-a is there, but az-b and az-c do not answer it";
    let ask = |question: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", cluster.port)).expect("it listens");
        stream.write_all(question.as_bytes()).expect("asked");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("answered");
        answer
    };
    let ready = until(|| {
        Some(ask("GET /readyz HTTP/1.0\r\n\r\n")).filter(|answer| answer.contains(silent))
    });
    assert!(ready.contains(" 503 "), "{ready}");
    assert!(ready.contains("put=no read=stale"), "{ready}");

    let run = |arguments: &str| {
        let arguments = arguments.split(' ').chain(["--endpoint", &cluster.peer]);
        tristream(&arguments.collect::<Vec<_>>())
    };
    let status = stdout(&run("status"));
    let first = "1 of 3 nodes alive, 5 of 5 groups without a leader";
    assert!(status.contains(first), "{status}");
    let log = cluster.directory.path().join("az-a/node.log");
    let told = until(|| {
        let log = fs::read_to_string(&log).expect("a log");
        let told: Vec<String> =
            log.lines().filter(|l| l.contains(silent)).map(str::to_owned).collect();
        (!told.is_empty()).then_some(told)
    });
    assert_eq!(told.len(), 1, "{told:?}");
    assert!(told[0].contains("WARN"), "{told:?}");
    assert!(stdout(&run("status")).contains("az-a: az-b does not respond"), "{status}");

    let record = r#"{"StreamName":"orders","PartitionKey":"k","Data":""}"#;
    let request = format!(
        "POST / HTTP/1.0\r\ncontent-type: application/x-amz-json-1.1\r\n\
         x-amz-target: Kinesis_20131202.PutRecord\r\ncontent-length: {}\r\n\r\n{record}",
        record.len()
    );
    // Each of these waits for its deadline.
    let (tail, put, answer) = std::thread::scope(|scope| {
        let put = scope.spawn(|| run("put orders hello"));
        let answer = scope.spawn(|| ask(&request));
        let tail = run("tail orders --from trim-horizon --no-follow --raw --allow-stale");
        (tail, put.join().expect("it ran"), answer.join().expect("it ran"))
    });
    assert_eq!(stdout(&tail), "grün\ngrün\n");
    assert!(stderr(&tail).contains("newer records may be missing"), "{tail:?}");
    let told = stderr(&put);
    assert!(!put.status.success(), "{told}");
    assert!(told.contains("not stored"), "{told}");
    assert!(told.contains(silent), "{told}");
    assert!(!told.contains("tristream up"), "{told}");
    assert!(!told.contains("os error"), "{told}");
    assert!(answer.contains(" 50"), "{answer}");
    assert!(answer.contains(silent), "{answer}");
}

/// Looks again and again until there is something.
fn until<T>(mut look: impl FnMut() -> Option<T>) -> T {
    for _ in 0..600 {
        if let Some(found) = look() {
            return found;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("it never came");
}

fn a_closed_terminal_ends_all(mut cluster: Cluster) {
    // What `up` says from now on cannot be written, as to a terminal that was closed.
    drop(cluster.up.stderr.take());
    hang_up(&cluster.up);
    let status = cluster.up.wait().expect("it ends");
    assert!(status.success(), "{status}");
    assert_eq!(ZONES.map(|zone| cluster.node(zone)), [None, None, None], "all have ended");
}

/// A node that waits for the others, since nobody answers at their address. `program` starts
/// `tristream`.
struct Lonely {
    node: Child,
    directory: tempfile::TempDir,
    _silent: TcpListener,
}

impl Lonely {
    fn start(mut program: Command, kinesis: &str) -> Lonely {
        let directory = tempfile::tempdir().expect("a directory");
        let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = silent.local_addr().expect("bound");
        let nodes = ZONES.map(|zone| format!("{zone}={address}/{address}")).join(",");
        let node = program
            .args(["node", "--az", "az-a", "--nodes", &nodes, "--http-idle", "1s"])
            .args(["--kinesis-listen", kinesis, "--peer-listen", "127.0.0.1:0", "--data-dir"])
            .arg(directory.path())
            .env("TRISTREAM_LOG", "info")
            .stderr(Stdio::piped())
            .spawn()
            .expect("tristream starts");
        Lonely { node, directory, _silent: silent }
    }
}

impl Drop for Lonely {
    fn drop(&mut self) {
        let _ = self.node.kill();
        let _ = self.node.wait();
    }
}

#[test]
fn clients_leave_a_node_half_of_the_few_files_that_it_may_open() {
    // The node raises the lower limit to the upper one.
    let mut limited = Command::new("/bin/sh");
    limited.args(["-c", "ulimit -Sn 100 && ulimit -Hn 200 && exec \"$0\" \"$@\""]);
    limited.arg(env!("CARGO_BIN_EXE_tristream"));
    let address = ("127.0.0.1", free_ports(30_000 + (std::process::id() % 2_000) as u16, 1));
    let mut lonely = Lonely::start(limited, &format!("{}:{}", address.0, address.1));
    let mut log = lonely.node.stderr.take().expect("piped");
    line_with(&mut log, "node started");
    let connect = || {
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("set");
        stream
    };
    let mut clients: Vec<TcpStream> = (0..100).map(|_| connect()).collect();
    assert_eq!(connect().read(&mut [0]).expect("closed"), 0, "one too many");
    let mut last = clients.pop().expect("a client");
    last.write_all(b"GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n").expect("asked");
    let mut answer = String::new();
    last.read_to_string(&mut answer).expect("it is answered, and closed after its idle time");
    let refused = r#"tristream_refused_connections_total{port="kinesis"} 1"#;
    assert!(answer.contains(refused), "{answer}");
    lonely.node.kill().expect("killed");
    line_with(&mut log, "refused new connections");
}

#[test]
fn a_closed_terminal_ends_a_node() {
    let mut lonely = Lonely::start(program(), "127.0.0.1:0");
    let node = &mut lonely.node;
    // With the line, the reader of all others is gone: none of them can be written.
    line_with(node.stderr.take().expect("piped"), "node started");
    hang_up(node);
    let status = node.wait().expect("it ends");
    assert!(status.success(), "{status}");
    assert!(!lonely.directory.path().join("node.pid").exists(), "it ended in good order");
}
