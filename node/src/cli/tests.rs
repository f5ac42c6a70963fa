//! The command line as users type it.

use super::*;

fn parse(line: &str) -> Result<Command, clap::Error> {
    Cli::try_parse_from(line.split_whitespace()).map(|cli| cli.command)
}

#[test]
fn the_command_line_is_consistent() {
    use clap::CommandFactory;
    Cli::command().debug_assert();
}

#[test]
fn commands_are_read() {
    for line in [
        "tristream up",
        "tristream up --data-dir d --port 7000 --peer-port 8000 --respawn",
        "tristream node --config node.toml",
        "tristream node --az az-a --data-dir d --nodes az-a=a:1/a:2",
        "tristream stream create orders --shards 8 --wait",
        "tristream stream list --json --endpoint a:1 --endpoint b:2",
        "tristream up --listen 0.0.0.0 --tls-name a.example,192.0.2.1 --stream a:4,b --stream c",
        "tristream node --config node.toml --stream a:on-demand",
        "tristream stream describe orders",
        "tristream stream delete orders",
        "tristream stream split orders 3 --at 0x80000000000000000000000000000000",
        "tristream stream split orders shardId-000000000003 --no-wait",
        "tristream stream merge orders 3 4 --wait",
        "tristream stream scale orders --shards 8",
        "tristream stream mode orders on-demand",
        "tristream stream mode orders provisioned",
        "tristream stream shards orders --json --svg shards.svg",
        "tristream up --quotas off --dedupe on --retention-override 90s --on-demand-window 2m",
        "tristream node --config node.toml --quotas on",
        "tristream up --account 123456789012",
        "tristream put orders hello --key k",
        "tristream put orders --file f --key-field 2 --delimiter ,",
        "tristream put orders -",
        "tristream put orders - --format csv --key-field customer --delimiter ;",
        "tristream put orders - --format csv --no-header --delimiter tab",
        "tristream put orders - --format jsonl --key-field customer.id",
        "tristream tail orders --unpack --json",
        "tristream put orders --file f --binary",
        "tristream tail orders --from trim-horizon --no-follow --shard 3 --raw",
        "tristream tail orders --from 5m --json",
        "tristream tail orders --from trim-horizon --no-follow --history h.jsonl",
        "tristream put orders - --history h.jsonl",
        "tristream status --watch --json",
        "tristream node --config node.toml --join --rejoin",
        "tristream up --rejoin az-b",
        "tristream up --nodes 48 --rejoin az-b-2 --repair-after 5m --balance off",
        "tristream node --join --az az-a --name az-a-2 --advertise d:1/d:2 --repair-after off",
        "tristream node remove az-a-2 --json --endpoint a:1",
        "tristream node remove az-a-2 --cancel",
        "tristream drain az-b --for 1h --timeout 30s --json",
        "tristream drain 4 --end",
        "tristream group seek billing --stream orders --kind kcl --shard 3 --to 5m --json",
        "tristream moves --rate none --wait --timeout 1h --json",
        "tristream fault wipe az-b --data-dir d",
        "tristream backup b --endpoint a:1 --json",
        "tristream backup --verify b",
        "tristream restore b",
        "tristream restore b --az az-b --data-dir d --json",
        "tristream up --enable-faults",
        "tristream up --enable-faults=off --fault-token 0123456789abcdef",
        "tristream fault partition --az az-b --for 30s",
        "tristream fault partition --az az-b,az-c --from az-a --direction to --json",
        "tristream fault delay --az az-b --by 100ms --jitter 50ms",
        "tristream fault loss --az az-b --share 5% --endpoint a:1",
        "tristream fault pause --az az-b --for 5s --data-dir d",
        "tristream fault resume --az az-b",
        "tristream fault kill --az az-b",
        "tristream fault heal",
        "tristream fault heal --az az-b --token t",
        "tristream fault list --json",
        "tristream bench idle --shards 100 --seconds 5 --json",
        "tristream bench put",
        "tristream bench put --http --calls 8 --batch 500 --bytes 100 --shards 2 --rate 9 --seconds 5 --json",
        "tristream bench subscribe --rate 9 --bytes 100 --seconds 5 --json",
        "tristream bench reshard",
        "tristream bench reshard --shards 2 --rate 100 --seconds 5 --splits 3 --json --endpoint a:1",
    ] {
        assert!(parse(line).is_ok(), "{line}: {:?}", parse(line).err().map(|e| e.to_string()));
    }
}

#[test]
fn nonsense_is_refused_before_anything_happens() {
    for line in [
        "tristream",
        "tristream up --port 0",
        "tristream up --listen 0.0.0.0:4567",
        "tristream up --tls-name a.example:443",
        "tristream up --stream orders:0",
        "tristream stream settings orders --retention 90m",
        "tristream stream tags orders team",
        "tristream stream policy orders --set - --delete",
        "tristream up --port 70000",
        "tristream stream create",
        "tristream stream create a/b",
        "tristream stream create orders --shards 0",
        "tristream stream split orders",
        "tristream stream split orders x",
        "tristream stream split orders 3 --at -1",
        "tristream stream merge orders 3",
        "tristream stream scale orders",
        "tristream stream scale orders --shards 0",
        "tristream stream mode orders sometimes",
        "tristream up --quotas maybe",
        "tristream up --account 12345678901",
        "tristream up --retention-override 0s",
        "tristream up --on-demand-window 60",
        "tristream put orders",
        "tristream put orders hello --file f",
        "tristream put orders --file f --key k --key-field 1",
        "tristream put orders --file f --key-field 0",
        "tristream put orders --file f --delimiter ,",
        "tristream put orders --file f --format csv --binary",
        "tristream put orders --file f --no-header",
        "tristream tail orders --from yesterday",
        "tristream tail orders --json --raw",
        "tristream tail orders --shard x",
        "tristream backup --verify",
        "tristream restore b --az az-b",
        "tristream fault",
        "tristream fault partition",
        "tristream fault partition --az az-b --direction sideways",
        "tristream fault partition --az az-b --for ever",
        "tristream fault delay --az az-b",
        "tristream fault loss --az az-b --share 200%",
        "tristream fault pause",
        "tristream fault wipe",
        "tristream up --rejoin az-x",
        "tristream up --nodes 2",
        "tristream up --nodes 49",
        "tristream up --repair-after 900",
        "tristream node remove",
        "tristream node --join remove az-a-2",
        "tristream group seek billing",
        "tristream drain az-b --for 25h",
        "tristream drain az-b --for 1m --end",
        "tristream moves --timeout 1m",
        "tristream bench",
        "tristream bench reshard --rate 0",
    ] {
        assert!(parse(line).is_err(), "{line}");
    }
}

#[test]
fn endpoints_can_be_repeated_or_listed() {
    for line in
        ["tristream status --endpoint a:1 --endpoint b:2", "tristream status --endpoint a:1,b:2"]
    {
        let Ok(Command::Client(tristream_cli::Command::Status(args))) = parse(line) else {
            panic!("{line}")
        };
        let text = format!("{args:?}");
        assert!(text.contains(r#"["a:1", "b:2"]"#), "{text}");
    }
}

#[test]
fn only_a_broken_pipe_is_a_quiet_end() {
    let broken = io::Error::from(io::ErrorKind::BrokenPipe);
    assert!(is_broken_pipe(&anyhow::Error::new(broken).context("cannot write")));
    let other = io::Error::from(io::ErrorKind::StorageFull);
    assert!(!is_broken_pipe(&anyhow::Error::new(other)));
}

#[test]
fn benchmarks_find_the_cpu_time_in_the_metrics_of_a_node() {
    let page = tristream_base::metrics::Metrics::new().encode();
    let seconds = tristream_cli::reported_cpu_seconds(&page);
    assert!(seconds.is_some_and(|seconds| seconds > 0.0), "{page}");
}
