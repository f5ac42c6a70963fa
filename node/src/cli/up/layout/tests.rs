//! Tests how `tristream up` reads, writes and changes the settings in its directory.

use tristream_base::quotas::Quotas;

use super::*;
use crate::cli::fake_process::Fake;
use crate::cli::tuning::Switch;

fn prepare(dir: &Path, port: Option<u16>, peer: Option<u16>) -> anyhow::Result<Layout> {
    prepare_with(dir, port, peer, &Tuning::default())
}

fn prepare_with(
    dir: &Path,
    port: Option<u16>,
    peer: Option<u16>,
    tuning: &Tuning,
) -> anyhow::Result<Layout> {
    let layout = Layout::find(dir, None, None, port, peer, tuning)?;
    layout.write()?;
    Ok(layout)
}

#[test]
fn looking_touches_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let layout =
        Layout::find(&dir.path().join("new"), None, None, Some(7000), None, &Tuning::default())
            .expect("found");
    assert_eq!(layout.places.len(), 3);
    let _ = layout.check_free();
    assert!(!dir.path().join("new").exists());
}

fn kinesis(layout: &Layout) -> Vec<&str> {
    layout.places.iter().map(|place| place.kinesis.as_str()).collect()
}

#[test]
fn settings_are_written_so_that_a_node_can_read_them() {
    let nodes = addresses(None, 3, None, Some(7000), Some(8000)).expect("valid");
    let config: Config =
        toml::from_str(&new_settings(1, &nodes, &Tuning::default())).expect("a node reads it");
    config.validate().expect("valid");
    assert_eq!(config.az, "az-b");
    assert_eq!(config.nodes, nodes);
    assert_eq!(config.own().kinesis, "127.0.0.1:7001");
    assert_eq!(config.own().peer, "127.0.0.1:8001");
}

#[test]
fn a_node_keeps_its_files_beside_its_settings() {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = prepare(dir.path(), None, None).expect("prepared");
    let config = node::load(&layout.places[2].config).expect("a node reads it");
    let found = config.data_dir.canonicalize();
    let expected = layout.places[2].dir.canonicalize();
    assert_eq!(found.expect("there"), expected.expect("there"));
    assert_eq!(kinesis(&layout), ["127.0.0.1:4567", "127.0.0.1:4568", "127.0.0.1:4569"]);
    let peers: Vec<&str> = layout.places.iter().map(|place| place.peer.as_str()).collect();
    assert_eq!(peers.join(","), PEERS_DEFAULT);
}

#[test]
fn other_users_cannot_read_the_directories_and_settings() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a directory");
    let layout = prepare(&dir.path().join("new"), None, None).expect("prepared");
    let mode = |path: &PathBuf| fs::metadata(path).expect("created").permissions().mode() & 0o777;
    let Place { dir, config, .. } = &layout.places[0];
    assert_eq!([&layout.dir, dir, config].map(mode), [0o700, 0o700, 0o600]);
}

#[test]
fn a_second_start_keeps_the_ports_of_the_first() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = prepare(dir.path(), Some(7000), Some(8000)).expect("prepared");
    for (port, peer_port) in [(None, None), (Some(7000), None), (Some(7000), Some(8000))] {
        let second = prepare(dir.path(), port, peer_port).expect("prepared again");
        assert_eq!(second.places, first.places);
    }
}

#[test]
fn a_later_start_can_move_the_ports() {
    let dir = tempfile::tempdir().expect("a directory");
    prepare(dir.path(), Some(7000), Some(8000)).expect("prepared");
    let moved = prepare(dir.path(), Some(7001), None).expect("moved");
    assert_eq!(kinesis(&moved), ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]);
    assert_eq!(moved.places[2].peer, "127.0.0.1:8002");
    assert_eq!(prepare(dir.path(), None, None).expect("read").places, moved.places);
    let tls = "tls_listen = '127.0.0.1:9001'\ntls_certificate = 'c'\ntls_key = 'k'\n";
    fs::write(moved.places[0].dir.join("tls.toml"), tls).expect("written");
    let refused = prepare(dir.path(), None, Some(9000)).expect_err("the TLS port");
    assert!(refused.to_string().contains("TLS port of az-a"), "{refused}");
}

#[test]
fn a_later_start_saves_its_flags_and_keeps_the_rest_of_each_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = Tuning { quotas: Some(Quotas::Full(Default::default())), ..Tuning::default() };
    let layout = prepare_with(dir.path(), None, None, &first).expect("prepared");
    assert_eq!(layout.change_notice(&BTreeSet::new()), None);
    let path = &layout.places[1].config;
    let own = "\u{feff}enable_faults = false # mine\r\nput_deadline_ms = 77\n";
    fs::write(path, own.to_owned() + &fs::read_to_string(path).expect("written")).expect("edited");
    let flags = Tuning {
        quotas: Some(Quotas::Off),
        dedupe: Some(Switch::Off),
        durability: "leader-fsync".parse().ok(),
        http_idle: Some(240),
        repair_after: Some(0),
        balance: Some(Switch::Off),
        on_demand_window: Some(60),
        enable_faults: Some(Switch::On),
        fault_token: Some("quote \" and sixteen".to_owned()),
        ..Tuning::default()
    };
    let notice = prepare_with(dir.path(), None, None, &flags)
        .expect("changed")
        .change_notice(&BTreeSet::new());
    assert!(notice.expect("a change").contains("--enable-faults"));
    for place in &layout.places {
        let config = node::load(&place.config).expect("a node reads it");
        assert!(flags.contradiction(&config).is_none(), "{config:?}");
    }
    let text = fs::read_to_string(path).expect("written");
    assert!(text.contains("enable_faults = true # mine\r\nput_deadline_ms = 77\n"), "{text}");
    assert_eq!(
        prepare_with(dir.path(), None, None, &flags).expect("same").change_notice(&BTreeSet::new()),
        None
    );
}

#[test]
fn flags_that_cannot_be_applied_change_no_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let short = Tuning { fault_token: Some("short".to_owned()), ..Tuning::default() };
    prepare_with(dir.path(), None, None, &short).expect_err("invalid");
    let layout = prepare(dir.path(), None, None).expect("the folder is still new");
    let path = &layout.places[2].config;
    let table =
        fs::read_to_string(path).expect("written") + "[quotas]\nread_calls_per_second = 9\n";
    fs::write(path, table).expect("edited");
    let texts = || layout.places.iter().map(|place| fs::read(&place.config).expect("written"));
    let before: Vec<_> = texts().collect();
    for (flags, why) in [
        (short, "fault_token"),
        (Tuning { account: Some("123456789012".to_owned()), ..Tuning::default() }, "visible"),
        (Tuning { quotas: Some(Quotas::Off), ..Tuning::default() }, "edit the files"),
    ] {
        let flags = Tuning { enable_faults: Some(Switch::On), ..flags };
        let refused = format!("{:#}", prepare_with(dir.path(), None, None, &flags).unwrap_err());
        assert!(refused.contains(why), "{refused}");
        assert!(texts().eq(before.clone()), "{why}");
    }
}

#[test]
fn what_the_user_changed_in_the_settings_stays() {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = prepare(dir.path(), None, None).expect("prepared");
    let path = &layout.places[0].config;
    let text = fs::read_to_string(path)
        .expect("written")
        .replace("data_dir", "put_deadline_ms = 77\ndata_dir");
    fs::write(path, text).expect("edited");
    fs::remove_file(&layout.places[1].config).expect("lost");
    prepare(dir.path(), None, None).expect("prepared again");
    assert_eq!(node::load(path).expect("readable").put_deadline_ms, 77);
    assert_eq!(node::load(&layout.places[1].config).expect("written anew").az, "az-b");
}

#[test]
fn tuning_is_written_once_and_stands() {
    let dir = tempfile::tempdir().expect("a directory");
    let tuning = Tuning {
        region: Some("eu-west-1".to_owned()),
        quotas: Some(Quotas::Off),
        account: Some("123456789012".to_owned()),
        allow_origin: Some(vec!["https://app.example".to_owned()]),
        dedupe: Some(Switch::Off),
        durability: "leader-fsync".parse().ok(),
        kms_endpoint: Some("http://kms.example".to_owned()),
        http_idle: Some(240),
        repair_after: Some(0),
        balance: Some(Switch::Off),
        retention_override: Some(90),
        on_demand_window: Some(60),
        enable_faults: Some(Switch::On),
        fault_token: Some("quote \" and sixteen".to_owned()),
    };

    let layout = prepare_with(dir.path(), None, None, &tuning).expect("prepared");
    for place in &layout.places {
        let config = node::load(&place.config).expect("a node reads it");
        assert_eq!(Tuning::of(&config), tuning);
    }

    fs::remove_file(&layout.places[1].config).expect("lost");
    prepare(dir.path(), None, None).expect("no flag contradicts");
    let safe = Tuning {
        dedupe: Some(Switch::On),
        durability: "quorum-fsync".parse().ok(),
        retention_override: Some(86_400),
        enable_faults: Some(Switch::Off),
        ..tuning
    };
    for place in &layout.places {
        assert_eq!(Tuning::of(&node::load(&place.config).expect("a node reads it")), safe);
    }

    let other = Tuning { retention_override: Some(91), ..Tuning::default() };
    let refused = prepare_with(dir.path(), None, None, &other).expect_err("contradicts");
    let text = format!("{refused:#}");
    assert!(text.contains("retention_override_seconds = 86400"), "{text}");
    assert!(text.contains("--retention-override"), "{text}");
    assert!(text.contains("deleted"), "{text}");
}

#[test]
fn a_later_start_adds_nodes_that_are_set_up_like_the_first() {
    let dir = tempfile::tempdir().expect("a directory");
    let find = |nodes| Layout::find(dir.path(), nodes, None, None, None, &Tuning::default());
    let tuning = Tuning { repair_after: Some(5), ..Tuning::default() };
    let all = "0.0.0.0".parse().ok();
    let first = Layout::find(dir.path(), None, all, Some(7000), None, &tuning).expect("found");
    first.write().expect("written");
    let before = fs::read(&first.places[0].config).expect("written");
    let grown = find(Some(5)).expect("grown");
    grown.write().expect("written");
    assert!(grown.change_notice(&BTreeSet::new()).expect("a change").contains("--nodes"));
    let added = node::load(&dir.path().join("az-b-2/node.toml")).expect("a node reads it");
    assert_eq!((added.az.as_str(), added.name(), added.join), ("az-b", "az-b-2", true));
    assert_eq!(added.own().peer, "127.0.0.1:5571");
    assert_eq!(added.kinesis_listen.as_deref(), Some("0.0.0.0:7004"));
    assert_eq!(added.placement.repair_after_seconds, 5);
    assert_eq!(added.secret_file, Some(dir.path().join("secrets/secret")));
    assert_eq!(node::load(&first.places[0].config).expect("readable").nodes, added.nodes);
    // As if that start had been interrupted.
    fs::write(&first.places[0].config, before).expect("written");
    assert_eq!(find(None).expect("read").places, grown.places);
    assert!(find(Some(4)).expect_err("fewer").to_string().contains("tristream node remove"));

    let later = Tuning { repair_after: Some(6), ..Tuning::default() };
    prepare_with(dir.path(), None, None, &later).expect("changed");
    let config = node::load(&first.places[0].config).expect("readable");
    assert_eq!((config.placement.repair_after_seconds, config.nodes.len()), (6, 5));
}

#[test]
fn settings_that_do_not_agree_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = prepare(dir.path(), None, None).expect("prepared");
    let path = &layout.places[1].config;
    let text = fs::read_to_string(path).expect("written");
    fs::write(path, text.replace("4569", "9999")).expect("edited");
    assert!(prepare(dir.path(), None, None).is_err());
    fs::write(path, text.replacen("az-b", "az-c", 1)).expect("edited");
    assert!(prepare(dir.path(), None, None).is_err());
}

#[test]
fn ports_that_cannot_be_are_refused() {
    for (port, peer_port) in [(65534, 5567), (4567, 65534), (5000, 5002), (5002, 5000)] {
        assert!(
            addresses(None, 3, None, Some(port), Some(peer_port)).is_err(),
            "{port} {peer_port}"
        );
    }
    let known = addresses(None, 3, None, Some(5000), Some(5003)).expect("adjacent");
    assert!(addresses(Some(known), 3, None, Some(5001), None).is_err());
}

#[test]
fn a_taken_port_and_a_taken_folder_are_said_in_words() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("some port");
    let address = taken.local_addr().expect("bound").to_string();
    let dir = tempfile::tempdir().expect("a directory");
    let mut layout = prepare(dir.path(), None, None).expect("prepared");
    for place in &mut layout.places {
        place.kinesis = "127.0.0.1:0".to_owned();
        place.peer = "127.0.0.1:0".to_owned();
    }
    layout.check_free().expect("nothing is taken");
    layout.places[1].kinesis = address.clone();
    let text = layout.check_free().expect_err("taken").to_string();
    assert!(text.contains(&address), "{text}");
    assert!(text.contains("--port"), "{text}");

    let _lock = RealDisk.lock(&layout.places[2].dir).expect("free");
    let text = layout.check_free().expect_err("taken").to_string();
    assert!(text.contains("az-c"), "{text}");
    assert!(text.contains("not known"), "{text}");
}

#[test]
fn all_nodes_that_run_are_named_with_one_command_that_ends_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = prepare(dir.path(), None, None).expect("prepared");
    let running: Vec<_> = [0, 1, 2]
        .map(|at| {
            let directory = &layout.places[at].dir;
            let node = Fake::node(directory);
            (RealDisk.lock(directory).expect("free"), node)
        })
        .into();
    let [a, b, c] = [0, 1, 2].map(|at| running[at].1.id());
    let text = layout.check_free().expect_err("taken").to_string();
    assert!(text.contains("az-a, az-b, az-c"), "{text}");
    assert!(text.contains(&format!("`kill {a} {b} {c}`")), "{text}");
    // The `up` comes first, because it may start its nodes again.
    let up = Fake::up();
    fs::write(dir.path().join(pid_file::UP_NAME), up.id().to_string()).expect("written");
    let text = layout.check_free().expect_err("taken").to_string();
    assert!(text.contains(&format!("`kill {} {a} {b} {c}`", up.id())), "{text}");
}

/// Writes settings only, so nothing listens on these addresses.
#[test]
fn the_listen_address_is_saved_follows_the_port_and_can_be_undone() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = |listen: Option<&str>, port| {
        let listen = listen.map(|ip| ip.parse().expect("an address"));
        let layout =
            Layout::find(dir.path(), None, listen, port, None, &Tuning::default()).expect("found");
        layout.write().expect("written");
        let config = node::load(&layout.places[1].config).expect("a node reads it");
        assert_eq!(config.own().peer, "127.0.0.1:5568");
        let advertised = config.own().kinesis.clone();
        let bound = config.kinesis_listen.unwrap_or(advertised.clone());
        let warns = layout.exposure_warning().expect("readable").is_some();
        format!("{bound} {advertised} {warns}")
    };
    assert_eq!(start(Some("0.0.0.0"), None), "0.0.0.0:4568 127.0.0.1:4568 true");
    assert_eq!(start(None, None), "0.0.0.0:4568 127.0.0.1:4568 true");
    assert_eq!(start(None, Some(7000)), "0.0.0.0:7001 127.0.0.1:7001 true");
    assert_eq!(start(Some("::"), None), "[::]:7001 [::1]:7001 true");
    assert_eq!(start(Some("192.0.2.1"), None), "192.0.2.1:7001 192.0.2.1:7001 true");
    assert_eq!(start(None, Some(8000)), "192.0.2.1:8001 192.0.2.1:8001 true");
    assert_eq!(start(Some("127.0.0.1"), None), "127.0.0.1:8001 127.0.0.1:8001 false");
}
