//! Every line is written or counted, and the last lines survive a reader that is gone.

use std::io::Read;

use proptest::prelude::*;

use super::*;

/// Checks that `text` has the lines numbered from 0 in order, with a correct notice for each gap.
/// Returns the number of the next line, and the sum of the notices.
fn check(text: &[u8]) -> (u64, u64) {
    let mut next = 0;
    let mut reported = 0;
    for line in std::str::from_utf8(text).unwrap().lines() {
        if let Some(notice) = line.strip_prefix("tristream: dropped ") {
            let count: u64 = notice.split(' ').next().unwrap().parse().unwrap();
            next += count;
            reported += count;
        } else {
            assert_eq!(line.trim_end(), next.to_string());
            next += 1;
        }
    }
    (next, reported)
}

fn line(number: u64, padding: usize) -> Vec<u8> {
    format!("{number}{}\n", " ".repeat(padding)).into_bytes()
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn every_line_is_written_in_order_or_reported_in_its_place(
        steps in prop::collection::vec((0..8, 0..3_000_usize), 0..200),
        bytes_max in 0..20_000_usize,
    ) {
        let mut backlog = Backlog::new();
        let mut written = Vec::new();
        let mut pushed = 0;
        for (step, padding) in steps {
            match step {
                0 => written.extend(backlog.take().into_iter().flat_map(|batch| batch.text)),
                1 => backlog.take().iter().for_each(|batch| backlog.lose(batch)),
                _ => {
                    backlog.push(line(pushed, padding));
                    backlog.trim(bytes_max);
                    pushed += 1;
                }
            }
        }
        backlog.push(line(pushed, 0));
        backlog.trim(bytes_max);
        let rest = Vec::from_iter(std::iter::from_fn(|| backlog.take()).flat_map(|it| it.text));
        prop_assert!(rest.len() <= bytes_max + 100, "the limit, a notice and the newest line");
        prop_assert!(rest.ends_with(&line(pushed, 0)));
        prop_assert_eq!(check(&[written, rest].concat()), (pushed + 1, backlog.dropped()));
    }
}

#[test]
fn a_nonblocking_stream_loses_nothing() {
    static QUEUE: Queue = Queue::new();
    let (mut reader, writer) = io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    QUEUE.start(writer.as_fd()).unwrap();
    let lines = Vec::from_iter((0..1_000).map(|number| line(number, 2_000)));
    lines.iter().for_each(|line| QUEUE.push(line));
    assert!(!QUEUE.wait(PANIC_WAIT), "the lines do not fit into the pipe");
    let mut text = vec![0; lines.concat().len()];
    reader.read_exact(&mut text).unwrap();
    assert_eq!(check(&text), (1_000, 0));
}

/// Set for the process that panics.
const ALONE: &str = "PANIC_EXPECTED";

/// Logs more than the queue holds, panics, and ends without a flush.
#[test]
fn panic_alone() {
    if std::env::var_os(ALONE).is_some() {
        start();
        (0..10_000).for_each(|number| Stream::Error.write_all(&line(number, 1_000)).unwrap());
        thread::spawn(|| panic!("the last words")).join().unwrap_err();
        // On a busy machine, the writer may need longer than the hook waits. It cannot finish
        // unless the hook made room.
        ERROR.wait(Duration::from_secs(30));
        std::process::exit(3);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_panic_reaches_a_pipe_that_is_read_only_afterwards() {
    let (mut reader, writer) = io::pipe().unwrap();
    let status = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "screen::log::tests::panic_alone"])
        .env(ALONE, "1")
        .stdout(std::process::Stdio::null())
        .stderr(writer)
        .status();
    assert_eq!(status.unwrap().code(), Some(3));
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    let (lines, panic) = text.split_once("thread '").expect("a panic");
    assert!(panic.contains("panicked at"), "{panic}");
    assert!(panic.contains("the last words"), "{panic}");
    let (next, reported) = check(lines.as_bytes());
    assert_eq!(next, 10_000, "{next} lines, of which {reported} were dropped");
    assert!(reported > 0, "{next} lines, of which {reported} were dropped");
}
