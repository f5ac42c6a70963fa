//! The limits and other figures in the manual are those of the code.

use std::time::Duration;

use tokio::time::Instant;
use tristream_api::http;
use tristream_base::quotas::{Calls, Figures};
use tristream_client::domain::limits;
use tristream_faults::LAST_MAX;
use tristream_raft as raft;
use tristream_server::rpc;

use super::page::{Page, pages, read};

fn page(name: &str) -> Page {
    let found = pages().into_iter().find(|page| page.path.ends_with(name));
    found.unwrap_or_else(|| panic!("the manual has no {name}"))
}

/// As the manual writes a number: `10,000`.
fn count(number: usize) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1_000), number % 1_000),
    }
}

fn size(bytes: usize) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{} MiB", bytes >> 20),
        10.. => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

fn seconds(time: Duration) -> String {
    format!("{} s", time.as_secs())
}

/// Whether `text` has `figure`, and not as a part of a longer number.
fn states(text: &str, figure: &str) -> bool {
    let is_digit = |letter: char| letter.is_ascii_digit();
    text.match_indices(figure).any(|(at, _)| {
        let before = &text[..at];
        let after = &text[at + figure.len()..];
        !before.trim_end_matches(',').ends_with(is_digit)
            && !after.trim_start_matches(',').starts_with(is_digit)
    })
}

/// The rows of all tables of limits.md: what is limited, and the limit.
fn rows_of_limits() -> Vec<[String; 2]> {
    let tables = page("limits.md").tables();
    let rows = tables.iter().filter_map(|table| table.columns(["what", "limit"])).flatten();
    rows.map(|row| row.map(str::to_owned)).collect()
}

#[test]
fn limits_are_those_of_the_code() {
    let http = http::Limits::default();
    let aws = Figures::default();
    let expected = [
        ("open shards", vec![count(limits::ACCOUNT_SHARDS_MAX)]),
        (
            "record: data",
            vec![size(limits::RECORD_BYTES_DEFAULT), size(limits::RECORD_DATA_BYTES_CEILING)],
        ),
        ("partition key", vec![count(limits::PARTITION_KEY_CHARS_MAX)]),
        (
            "PutRecords",
            vec![count(limits::PUT_RECORDS_COUNT_MAX), size(limits::PUT_RECORDS_BYTES_MAX)],
        ),
        (
            "GetRecords",
            vec![count(limits::GET_RECORDS_COUNT_MAX), size(limits::GET_RECORDS_BYTES_MAX)],
        ),
        ("shard iterator", vec![format!("{} minutes", limits::ITERATOR_MILLIS_MAX / 60_000)]),
        ("stream name", vec![count(limits::STREAM_NAME_CHARS_MAX)]),
        (
            "retention",
            [limits::RETENTION_HOURS_DEFAULT, limits::RETENTION_HOURS_MAX]
                .map(|it| count(it as _))
                .into(),
        ),
        ("tags", vec![count(limits::TAGS_MAX)]),
        (
            "registered consumers",
            vec![count(limits::CONSUMERS_MAX), count(limits::COMMITTED_CONSUMERS_MAX)],
        ),
        ("resource policy", vec![size(limits::POLICY_BYTES_MAX)]),
        ("writes to a shard", vec![count(aws.write_records_per_second as _)]),
        ("writes to a shard", vec![size(aws.write_bytes_per_second as _)]),
        ("reads of a shard", vec![format!("{} calls", aws.read_calls_per_second)]),
        ("reads of a shard", vec![size(aws.read_bytes_per_second as _)]),
        ("SubscribeToShard", vec![size(aws.consumer_bytes_per_second as _)]),
        ("puts that wait", vec![size(limits::SHARD_WAITING_BYTES_MAX)]),
        ("HTTP connections", vec![count(http.connections_max), count(http.streams_max as _)]),
        ("connections of native clients", vec![count(rpc::CLIENTS_MAX)]),
        ("TLS handshake", vec![seconds(http.handshake_wait)]),
        ("new connection", vec![seconds(http.head_wait)]),
        ("idle HTTP/1.1 connection", vec![seconds(http.idle_wait)]),
        ("upload of a request body", vec![seconds(http.body_wait)]),
        ("stalled reader", vec![seconds(http.write_wait)]),
        ("Kinesis requests at a time", vec![count(http.requests_max)]),
        ("subscriptions", vec![count(http.subscriptions_max)]),
        ("HTTP body", vec![size(http.body_bytes_max)]),
        ("gRPC message", vec![size(limits::GRPC_MESSAGE_BYTES_MAX)]),
    ];

    let rows = rows_of_limits();
    let mut wrong = Vec::new();
    for (what, figures) in expected {
        let row = rows.iter().find(|[name, _]| name.starts_with(what));
        let limit = row.map_or("no such row", |[_, limit]| limit);
        if !figures.iter().all(|figure| states(limit, figure)) {
            wrong.push(format!("{what}: the code has {figures:?}, limits.md: {limit}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn calls_per_second_are_those_that_a_node_admits() {
    let calls = Calls::new(Some(&Figures::default()));
    let now = Instant::now();
    let mut checked = 0;
    for [what, limit] in rows_of_limits() {
        for operation in what.split(", ").filter(|name| calls.counts(name).is_some()) {
            let admitted = (0..10_000).take_while(|_| calls.admit(operation, &(), now)).count();
            let figure = format!("{} call", count(admitted));
            assert!(states(&limit, &figure), "{operation} admits {admitted}, limits.md: {limit}");
            checked += 1;
        }
    }
    assert!(checked >= 22, "limits.md has only {checked} operations");
}

/// Constants that are private to their modules: the page, its words, the file below `node`, and the
/// declaration.
#[rustfmt::skip]
const PRIVATE: [[&str; 4]; 26] = [
    ["deduplication.md", "| 10 minutes |", "core/state/src/shard/dedupe_window.rs", "AGE_MAX: Duration = Duration::from_secs(10 * 60);"],
    ["deduplication.md", "| rows | 65,536 |", "core/state/src/shard/dedupe_window.rs", "ROWS_MAX: usize = 65_536;"],
    ["deduplication.md", "| size of the rows | 8 MiB |", "core/state/src/shard/dedupe_window.rs", "bytes: 8 << 20,"],
    ["deduplication.md", "on a node | 256 MiB", "core/base/src/memory.rs", "DEDUPE_BYTES_MAX: usize = 256 << 20;"],
    ["limits.md", "128 MiB, as JSON", "core/state/src/metadata/size.rs", "BYTES_MAX: usize = 128 << 20;"],
    ["limits.md", "unread for 30 s", "core/base/src/memory/responses.rs", "UNSENT_MAX: Duration = Duration::from_secs(30);"],
    ["limits.md", "waits for 10 s", "core/state/src/shard/handle/pages.rs", "ROOM_WAIT: Duration = Duration::from_secs(10);"],
    ["deduplication.md", "every 30 s", "core/state/src/shard/dedupe_budget.rs", "PAUSE: Duration = Duration::from_secs(30);"],
    ["durability.md", "at most two entries ahead", "core/state/src/shard/appender/task.rs", "ENTRIES_IN_FLIGHT_MAX: usize = 2;"],
    ["limits.md", "16,384 puts", "core/state/src/shard/queue.rs", "WAITING_PUTS_MAX: usize = 16_384;"],
    ["limits.md", "60 s without reading", "server/src/rpc/mod.rs", "WRITE_WAIT: Duration = Duration::from_secs(60);"],
    ["limits.md", "native client | 30 s", "server/src/rpc/client_service.rs", "DEADLINE_MAX: Duration = Duration::from_secs(30);"],
    ["limits.md", "10 in 24 hours", "core/state/src/metadata/apply/rescale.rs", "RESCALES_MAX: usize = 10;"],
    ["limits.md", "| 2 in 24 hours", "core/state/src/metadata/apply/modes.rs", "MODE_CHANGES_MAX: usize = 2;"],
    ["limits.md", "| 25 in 24 hours", "core/state/src/metadata/apply/settings.rs", "ENCRYPTION_CHANGES_MAX: usize = 25;"],
    ["limits.md", "| 500 per stream", "core/state/src/metadata/apply/settings.rs", "DATA_KEYS_MAX: usize = 500;"],
    ["limits.md", "below 4,096", "core/base/src/members.rs", "NODE_IDS_MAX: u64 = 4_096;"],
    ["limits.md", "at least 1 MiB/s", "core/state/src/metadata/apply/moves.rs", "BYTES_PER_SECOND_MIN: u64 = 1 << 20;"],
    ["limits.md", "drain | 24 hours", "core/control/src/moves/handle.rs", "DRAIN_TIME_MAX: Duration = Duration::from_secs(24 * 3600);"],
    ["on-demand.md", "every 3 seconds", "core/control/src/reshard/autoscale.rs", "INTERVAL: Duration = Duration::from_secs(3);"],
    ["on-demand.md", "need 0.6 or less", "core/control/src/reshard/autoscale_rule.rs", "MERGE_BELOW: f64 = 0.6;"],
    ["on-demand.md", "At most 8 splits and merges", "core/control/src/reshard/autoscale_rule.rs", "RESHARDS_MAX: usize = 8;"],
    ["deploy.md", "825 days", "src/cli/certificates.rs", "VALID_DAYS: u32 = 825;"],
    ["troubleshooting.md", "in 20 attempts", "core/control/src/replicas/reconcile.rs", "FAILURES_MAX: u32 = 20;"],
    ["internals/resharding.md", "At most 16 reshards", "core/control/src/reshard/work_queue.rs", "AT_ONCE: usize = 16;"],
    ["internals/resharding.md", "At most 4 of them", "core/control/src/reshard/driver.rs", "HANDOVERS_AT_ONCE: usize = 4;"],
];

#[test]
fn other_figures_are_those_of_the_code() {
    for [name, words, file, declaration] in PRIVATE {
        assert!(states(&page(name).text, words), "{name} does not say {words:?}");
        let is_declared = read(&format!("node/{file}")).contains(declaration);
        assert!(is_declared, "{name} says {words:?}, but {file} lacks `{declaration}`");
    }
    for (name, words) in [
        ("durability.md", format!("the newest {} entries", raft::RECEIPTS_MAX)),
        ("faults.md", format!("{} at most)", LAST_MAX.as_secs() / 60)),
    ] {
        assert!(states(&page(name).text, &words), "{name} does not say {words:?}");
    }
}

#[test]
fn the_states_of_the_model_are_those_of_its_list() {
    let list = read("cluster-tests/tests/manual/model-bounds.txt");
    let tables = page("model.md").tables();
    let rows =
        tables.iter().find_map(|it| it.columns(["Flags of `tristream-lab model`", "States"]));
    for [flags, states] in rows.expect("model.md has results") {
        assert!(list.contains(&format!("| {flags} | {states} |")), "{flags}");
    }
}

/// An operator who takes the default for the retention of every stream discards records that are
/// still needed.
#[test]
fn instructions_for_operators_assume_no_retention_period() {
    let operating = pages().into_iter().filter(|page| page.path.starts_with("docs/operating"));
    let text: String = operating.map(|page| page.text).collect();
    let default = format!("{} hours", limits::RETENTION_HOURS_DEFAULT);
    assert!(!text.is_empty());
    let assumes = |line: &&str| line.contains(&default) && !line.contains("by default");
    let lines: Vec<&str> = text.lines().filter(assumes).collect();
    assert!(lines.is_empty(), "retention is a setting of each stream: {lines:#?}");
}

#[test]
fn a_part_of_a_number_is_not_that_number() {
    assert!(states("4,096, 256 requests", "256"));
    assert!(states("4,096, 256 requests", "4,096"));
    assert!(!states("10,000", "10"));
    assert!(!states("1,256", "256"));
    assert!(!states("160 s", "60 s"));
}
