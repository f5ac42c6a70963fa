//! The promises of docs/internals/failover.md, for generated histories of links and loads.

mod world;

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tristream_proto::domain::NodeId;

use super::{Leading, Observation, Outage, Signal, Thresholds};
use crate::config::Config;
use world::{BETWEEN, Wire, World};

const FAST: Wire = Wire { kbits: [1_000_000; 2], round_trip_ms: 1, queue_ms: 0, is_cut: false };
const CUT: Wire = Wire { is_cut: true, ..FAST };
const GRAY: Wire = Wire { kbits: [0; 2], ..FAST };

impl Thresholds {
    /// Those of the default settings.
    pub(crate) fn usual() -> Thresholds {
        let [heartbeat, election_timeout_min, election_timeout_max] =
            [200, 600, 1_000].map(Duration::from_millis);
        Thresholds::of(&Config { heartbeat, election_timeout_min, election_timeout_max })
    }
}

/// A link of at least `kbits`, whose round trips take less than `round_trip_ms` even under load.
fn wire(kbits: u64, round_trip_ms: u64) -> impl Strategy<Value = Wire> {
    (kbits..2 * kbits, 0..8_u32, 1..round_trip_ms, 0..7_u32).prop_map(
        |(kbits, doublings, loaded, halvings)| {
            let round_trip_ms = (loaded >> halvings).max(1);
            Wire {
                kbits: [kbits << doublings; 2],
                round_trip_ms,
                queue_ms: loaded - round_trip_ms,
                is_cut: false,
            }
        },
    )
}

/// A link that is cut, slow, or narrow or gray in one direction or both.
fn bad_wire() -> impl Strategy<Value = Wire> {
    let narrow = (prop_oneof![Just(0), 1..3_000_u64], 0..3_usize, 0..200_u64).prop_map(
        |(kbits, wide, queue_ms)| Wire {
            kbits: [0, 1].map(|way| if way == wide { 100_000 } else { kbits }),
            queue_ms,
            ..FAST
        },
    );
    let slow = (450..2_000_u64).prop_map(|round_trip_ms| Wire {
        round_trip_ms,
        kbits: [20_000; 2],
        ..FAST
    });
    prop_oneof![Just(CUT), slow, narrow]
}

fn any_wires() -> impl Strategy<Value = [Wire; 3]> {
    prop::array::uniform3(prop_oneof![Just(FAST), wire(500, 300), bad_wire()].boxed())
}

fn load() -> impl Strategy<Value = [[u64; 2]; 3]> {
    prop::array::uniform3(prop::array::uniform2(prop_oneof![Just(0), 1..6_u64]))
}

/// Loads, each with its duration in milliseconds.
fn loads() -> impl Strategy<Value = Vec<([[u64; 2]; 3], u64)>> {
    prop::collection::vec((load(), 100..8_000_u64), 1..12)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(84), ..ProptestConfig::default() })]

    #[test]
    fn equal_links_change_nothing_whatever_the_load(wire in wire(500, 900), loads in loads(), is_live: bool) {
        let mut world = World::new(wire);
        world.is_load_live = is_live;
        for (load, ms) in loads {
            world.load = load;
            world.run(ms);
        }
        prop_assert_eq!(world.reports, []);
    }

    #[test]
    fn a_supported_link_is_never_left_for_a_backlog(wires in prop::array::uniform3(wire(10_000, 300)), loads in loads()) {
        let mut world = World::new(FAST);
        world.wires = wires;
        world.run(2_000);
        for (load, ms) in loads {
            world.load = load;
            world.run(ms);
        }
        prop_assert_eq!(world.reports, []);
    }

    #[test]
    fn a_bad_link_is_relayed_within_six_seconds_and_the_node_stays(bad in bad_wire(), link in 0..2_usize) {
        let mut world = World::new(FAST);
        world.wires[link] = bad;
        world.load[link] = [1; 2];
        world.run(6_000);
        prop_assert!(world.is_relayed[link]);
        prop_assert!(!world.is_relayed[1 - link]);
        prop_assert!(world.reports.iter().all(|(_, text)| !text.contains("service")), "{:?}", world.reports);
    }

    #[test]
    fn a_bad_node_beside_a_good_pair_leaves_within_ten_seconds(bad in [bad_wire(), bad_wire()], link in 0..2_usize) {
        let mut world = World::new(FAST);
        world.wires = [bad[0], bad[1], FAST];
        world.load[link] = [1; 2];
        world.run(10_000);
        for _ in 0..300 {
            prop_assert!(world.machine.outage.is_some(), "{:?}", world.reports);
            world.run(100);
        }
    }

    #[test]
    fn a_steady_condition_ends_in_a_steady_state_and_a_repair_in_the_first_one(
        history in prop::collection::vec((any_wires(), load(), 100..20_000_u64), 1..5),
    ) {
        let mut world = World::new(FAST);
        for (wires, load, ms) in history {
            world.wires = wires;
            world.load = load;
            world.run(ms);
        }
        world.run(120_000);
        let settled = world.reports.len();
        world.run(120_000);
        prop_assert_eq!(world.reports.len(), settled, "{:#?}", world.reports);
        world.wires = [FAST; 3];
        world.run(100_000);
        prop_assert_eq!((world.is_relayed, world.machine.outage), ([false; 2], None));
    }

    /// The process runs for moments. In each, it may or may not get as far as the pulses.
    #[test]
    fn a_starved_cluster_changes_nothing(moments in prop::collection::vec((200..1_500_u64, any::<bool>()), 200)) {
        let mut world = World::new(FAST);
        world.are_peers_starved = true;
        world.run(100);
        for (count, (gap, hears)) in moments.into_iter().enumerate() {
            world.ms += gap;
            world.tick();
            if hears || count % 6 == 0 {
                world.pulses();
            }
        }
        prop_assert!(world.machine.is_starved());
        prop_assert_eq!(world.reports, []);
    }
}

#[test]
fn a_node_that_alone_is_starved_leaves() {
    let mut world = World::new(FAST);
    for _ in 0..10 {
        world.ms += 700;
        world.tick();
        world.pulses();
    }
    assert_eq!(
        texts(&world),
        ["went out of service, because the process gets too little CPU time"]
    );
    world.run(10_000);
    assert_eq!(world.machine.outage, None);
}

#[test]
fn the_hold_doubles_with_each_relapse_until_the_link_is_stable() {
    let mut world = World::new(FAST);
    let holds = [100, 100, 100, 100, 100, 400, 100].map(|seconds| {
        world.wires[0] = CUT;
        world.run(2_000);
        world.wires[0] = FAST;
        let healed = world.ms;
        world.run(seconds * 1_000);
        (world.reports.last().expect("it has returned").0 - healed) / 5_000 * 5
    });
    assert_eq!(holds, [5, 10, 20, 40, 80, 80, 5]);
}

#[test]
fn a_relay_that_fails_ends_the_hold() {
    let mut world = World::new(FAST);
    world.wires[0] = CUT;
    world.run(1_500);
    assert!(world.is_relayed[0]);
    world.wires = [FAST, CUT, CUT];
    world.run(1_500);
    assert_eq!((world.is_relayed, world.machine.outage), ([false; 2], None));
}

#[test]
fn a_fault_that_moves_to_another_node_ends_any_hold() {
    for (first, relapses) in [[GRAY, GRAY, FAST], [CUT, FAST, FAST]]
        .into_iter()
        .flat_map(|it| (0..5).map(move |count| (it, count)))
    {
        let mut world = World::new(FAST);
        world.load = [[1; 2]; 3];
        for left in (0..=relapses).rev() {
            world.wires = first;
            world.run(8_000);
            world.wires = [FAST; 3];
            world.run(if left > 0 { 90_000 } else { 1_000 });
        }
        assert!(world.is_relayed[0] || world.machine.is_slow);
        world.wires = [FAST, GRAY, GRAY];
        world.run(2_000);
        assert_eq!(
            (world.is_relayed[0], world.machine.outage),
            (false, None),
            "{:#?}",
            world.reports
        );
    }
}

#[test]
fn an_older_peer_is_relayed_for_a_gray_link_but_not_for_a_busy_one() {
    let mut world = World::new(Wire { kbits: [10_000; 2], queue_ms: 50, ..FAST });
    world.are_peers_older = true;
    world.load[0] = [4; 2];
    world.run(60_000);
    assert_eq!(world.reports, []);
    world.wires[0] = GRAY;
    world.run(15_000);
    assert!(world.is_relayed[0]);
}

#[test]
fn neither_a_busy_link_nor_a_dead_peer_costs_probes() {
    let mut world = World::new(Wire { kbits: [10_000; 2], ..FAST });
    world.load[0] = [0, 4];
    world.run(1_000);
    let before = world.measurements;
    world.run(30_000);
    world.wires[1] = CUT;
    world.wires[BETWEEN] = CUT;
    world.run(30_000);
    assert_eq!(world.measurements, before);
}

#[test]
fn a_node_that_was_paused_waits_for_pulses_before_it_detects_failures() {
    let mut world = World::new(FAST);
    world.ms += 5_000;
    assert!(!world.machine.can_detect_failures(world.now()), "also before its next tick");
    world.tick();
    world.run(300);
    assert!(!world.machine.can_detect_failures(world.now()));
    world.run(100);
    assert!(world.machine.can_detect_failures(world.now()));
    assert!(!world.machine.is_starved());
    assert_eq!(world.reports, []);
}

#[test]
fn a_node_that_was_paused_for_long_blames_itself_for_the_silence() {
    let mut world = World::new(FAST);
    world.ms += 12_000;
    world.tick();

    let texts = world.reports.iter().map(|(_, text)| text);
    let losses = Vec::from_iter(texts.filter(|text| text.starts_with("lost")));
    assert!(!losses.is_empty());
    for loss in losses {
        assert!(loss.contains("this node itself did not run"), "{loss}");
    }
}

#[test]
fn every_change_has_its_reason() {
    let mut world = World::new(FAST);
    world.wires = [CUT; 3];
    world.observe(Observation::Peer(NodeId(2), Signal::Died));
    world.run(1_000);
    assert_eq!(world.machine.outage, Some(Outage::Isolated));
    world.wires = [GRAY, FAST, FAST];
    world.load[0] = [1; 2];
    world.run(3_000);
    world.wires = [FAST; 3];
    world.disk_wait = Duration::from_secs(2);
    world.observe(Observation::MetadataLags(true));
    world.run(10_000);
    world.disk_wait = Duration::ZERO;
    world.run(100);
    world.observe(Observation::MetadataLags(false));
    world.run(100);
    let expected = [
        "lost az-2, because its port refuses connections",
        "lost az-3, because it responded to no pulse for 600 ms",
        "went out of service, because it has no two-way contact with another zone",
        "regained az-2, because it responded to a pulse",
        "returned to service, because it has contact with another zone again",
        "regained az-3, because it responded to a pulse",
        "began using a relay to az-2 (az-3), because the direct link does not carry large messages",
        "went out of service, because its disk completes no write",
        "stopped relaying to az-2, because the direct link works again",
        "went out of service, because its metadata lags behind the leader's",
        "returned to service, because its metadata has caught up",
    ];
    assert_eq!(texts(&world), expected);
}

const OVERLOADED: Wire = Wire { kbits: [8_000; 2], queue_ms: 50, ..FAST };

/// Both links of the node have this bandwidth, and live traffic queues on those in `loaded`.
fn overloaded_node(kbits: u64, loaded: &[usize]) -> World {
    let mut world = World::new(FAST);
    let wire = Wire { kbits: [kbits; 2], ..OVERLOADED };
    world.wires = [wire, wire, FAST];
    world.is_load_live = true;
    world.stored_kbits = 2 * kbits;
    for link in loaded {
        world.load[*link] = [2, 0];
    }
    world
}

#[test]
fn a_node_whose_links_cannot_carry_the_load_leaves_once_and_returns_when_it_has_fallen() {
    // The model's steps of 10 ms are too coarse for wider links, which the fault matrix covers.
    for kbits in [4_500, 8_000, 16_000, 32_000] {
        for loaded in [&[0][..], &[0, 1]] {
            let mut world = overloaded_node(kbits, loaded);
            world.run(10_000);
            assert_eq!(world.machine.leading, Leading::MustHandOver, "{kbits} {loaded:?}");

            // It now only catches up, so no live traffic queues any more.
            world.is_load_live = false;
            world.run(300_000);
            assert_eq!(
                texts(&world),
                ["went out of service, because the links to the other zones cannot carry the load"]
            );

            world.load = Default::default();
            world.stored_kbits = kbits / 10;
            world.run(30_000);
            assert_eq!(world.machine.outage, None, "{kbits} {loaded:?}");
            world.run(60_000);
            assert_eq!(world.reports.len(), 2, "{kbits} {loaded:?}: {:#?}", world.reports);
        }
    }
}

/// At about this bandwidth, one link may count as narrow and the other one not.
#[test]
fn a_node_with_one_narrow_link_leaves_if_the_other_could_not_carry_the_load_either() {
    for kbits in (3_000..=4_500).step_by(250) {
        let mut world = overloaded_node(kbits, &[0]);
        world.run(10_000);
        assert_eq!(world.machine.leading, Leading::MustHandOver, "{kbits}");
    }
}

#[test]
fn an_overloaded_link_is_relayed_until_it_is_wider() {
    let mut world = World::new(FAST);
    world.wires[0] = OVERLOADED;
    world.is_load_live = true;
    world.stored_kbits = 20_000;
    world.load[0] = [0, 2];
    world.run(300_000);
    assert_eq!(
        texts(&world),
        ["began using a relay to az-2 (az-3), because the direct link cannot carry its load"]
    );

    world.wires[0] = FAST;
    world.run(10_000);
    assert!(!world.is_relayed[0]);
}

#[test]
fn a_queue_that_ends_within_three_seconds_changes_nothing() {
    let mut world = overloaded_node(8_000, &[]);
    for _ in 0..20 {
        world.load = [[2, 0], [2, 0], [0, 0]];
        world.run(2_500);
        world.load = Default::default();
        world.run(1_000);
    }
    assert_eq!(world.reports, []);
}

#[test]
fn a_node_that_is_out_of_service_for_a_lease_hands_over() {
    let causes: [fn(&mut World); 3] = [
        |world| world.is_port_blocked = true,
        |world| world.disk_wait = Duration::from_secs(2),
        |world| world.observe(Observation::MetadataLags(true)),
    ];

    for cause in causes {
        let mut world = World::new(FAST);
        cause(&mut world);
        while world.machine.outage.is_none() {
            assert!(world.ms < 10_000, "it stays in service");
            world.run(100);
        }

        world.run(900);
        assert_eq!(world.machine.leading, Leading::Allowed);
        world.run(100);
        assert_eq!(world.machine.leading, Leading::MustHandOver);
    }
}

#[test]
fn a_node_keeps_its_leaderships_unless_two_serving_zones_can_elect() {
    let mut world = World::new(FAST);
    world.is_port_blocked = true;
    world.is_peer_out_of_service[1] = true;
    world.run(5_000);
    assert_eq!(world.machine.leading, Leading::Avoided);

    world.is_peer_out_of_service[1] = false;
    world.wires[BETWEEN] = CUT;
    world.run(5_000);
    assert_eq!(world.machine.leading, Leading::Avoided);

    world.is_port_blocked = false;
    world.run(100);
    assert_eq!(world.machine.leading, Leading::Allowed);
}

#[test]
fn a_healed_node_tells_how_much_of_its_hold_is_left() {
    let mut world = World::new(FAST);
    world.wires = [GRAY, GRAY, FAST];
    world.load[0] = [1; 2];
    world.run(10_000);
    assert_eq!(world.machine.outage, Some(Outage::Slow));
    assert_eq!(world.machine.hold_left(world.now()), None);

    world.wires = [FAST; 3];
    world.run(2_500);
    let left = world.machine.hold_left(world.now()).expect("the links are good");
    let warning = world.machine.warnings(world.now()).remove(0);
    assert!(warning.contains(&format!("it returns in {} s", left.as_secs())), "{warning}");

    world.run(left.as_millis() as u64 - 1_100);
    assert_eq!(world.machine.outage, Some(Outage::Slow));
    world.run(2_500);
    assert_eq!(world.machine.outage, None);
}

fn texts(world: &World) -> Vec<&str> {
    world.reports.iter().map(|(_, text)| text.as_str()).collect()
}
