//! Calls that check first and commit later, in any interleaving: what a call has checked holds when
//! it takes effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;
use tristream_log::EntryId;
use tristream_proto::domain::NodeId;
use tristream_raft::Machine as _;

use super::cluster_version::NEWEST;
use super::machine::Machine;
use super::testing::{START, activate, create, name, set_mode};
use super::{Change, Command, Outcome, Stream, StreamMode, StreamStatus, View};

#[derive(Clone, Copy, Debug)]
enum Call {
    Increase(u32),
    Decrease(u32),
    Register,
    Delete { with_consumers: bool },
    Provision,
    MakeOnDemand,
    CreateChannel,
}

/// The metadata group with one on-demand stream, and that stream's channels in the tables.
struct Cluster {
    machine: Machine,
    /// By the number of the call that has stored each.
    stored: BTreeSet<usize>,
    /// Whether the creation of a channel has succeeded.
    has_channel: bool,
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster =
            Cluster { machine: Machine::new(NEWEST), stored: BTreeSet::new(), has_channel: false };
        cluster.commit(&create("a", 1, StreamMode::OnDemand));
        cluster.commit(&activate(&cluster.stream()));
        cluster
    }

    fn view(&self) -> Arc<View> {
        self.machine.watch().borrow().clone()
    }

    fn stream(&self) -> Stream {
        Stream::clone(&self.view().streams[&name("a")])
    }

    /// Applies a command to a machine that was restored from a checkpoint, which must therefore
    /// hold all its state.
    fn commit(&mut self, command: &Command) -> Outcome {
        let checkpoint = self.machine.checkpoint().unwrap();
        self.machine = Machine::new(NEWEST);
        self.machine.restore(checkpoint).unwrap();
        let at = EntryId { term: 1, node: NodeId(1), index: self.view().applied + 1 };
        self.machine.apply(at, &serde_json::to_vec(command).unwrap().into()).unwrap()
    }

    /// Whether the call would be legal if it ran alone now.
    fn allows(&self, call: Call, has_channel: bool) -> bool {
        let stream = self.stream();
        let lives = stream.status != StreamStatus::Deleting;
        match call {
            Call::Increase(hours) => lives && hours >= stream.retention_hours,
            Call::Decrease(hours) => lives && hours <= stream.retention_hours,
            Call::Register => lives && stream.settings.consumers.is_empty(),
            Call::Delete { with_consumers } => {
                !has_channel && (with_consumers || stream.settings.consumers.is_empty())
            }
            Call::Provision => lives && !has_channel,
            Call::MakeOnDemand => lives,
            Call::CreateChannel => lives && stream.mode == StreamMode::OnDemand,
        }
    }

    /// The first half of a call: its checks, and the command that it will propose.
    fn begin(&mut self, number: usize, call: Call) -> Option<Command> {
        if !self.allows(call, !self.stored.is_empty()) {
            return None;
        }
        let Stream { name, incarnation, .. } = self.stream();
        let checked_at = self.view().applied;
        let now = START;
        let limited = false;
        let change = |change| Command::ChangeStream {
            name: name.clone(),
            incarnation,
            change,
            now,
            limited,
        };
        Some(match call {
            Call::Increase(hours) => change(Change::IncreaseRetention { hours }),
            Call::Decrease(hours) => change(Change::DecreaseRetention { hours }),
            Call::Register => {
                change(Change::Register { consumer: "c".into(), tags: BTreeMap::new() })
            }
            Call::Delete { with_consumers } => {
                Command::DeleteUnusedStream { name, incarnation, checked_at, with_consumers }
            }
            Call::Provision => {
                Command::ProvisionUnusedStream { name, incarnation, checked_at, now, limited }
            }
            Call::MakeOnDemand => set_mode(&self.stream(), StreamMode::OnDemand, now, limited),
            Call::CreateChannel => {
                self.stored.insert(number);
                Command::NoteJob { name, incarnation }
            }
        })
    }

    /// Runs calls, of which each step begins or commits one. Returns the first whose outcome is
    /// wrong.
    fn run(
        calls: &[Call],
        steps: &[usize],
        proposed: fn(Command) -> Command,
    ) -> Option<(Call, Outcome)> {
        let mut cluster = Cluster::new();
        let mut begun = BTreeMap::new();
        for number in steps.iter().map(|step| step % calls.len()) {
            let call = calls[number];
            let Some(command) = begun.remove(&number) else {
                begun.extend(cluster.begin(number, call).map(|command| (number, command)));
                continue;
            };
            let is_legal = cluster.allows(call, cluster.has_channel);
            let outcome = cluster.commit(&proposed(command));
            let is_done = outcome == Outcome::Done;
            // A stale check is repeated, and only a new channel makes one stale.
            let is_repeated = outcome == Outcome::StaleMap && cluster.has_channel;
            if is_done != is_legal && !is_repeated {
                return Some((call, outcome));
            }
            match call {
                Call::CreateChannel if is_done => cluster.has_channel = true,
                Call::CreateChannel => drop(cluster.stored.remove(&number)),
                _ => {}
            }
        }
        None
    }
}

/// The same change as the logs of earlier versions hold it.
fn without_condition(mut command: Command) -> Command {
    match command {
        Command::DeleteUnusedStream { name, incarnation, .. } => {
            Command::DeleteStream { name, incarnation: Some(incarnation) }
        }
        Command::ProvisionUnusedStream { name, incarnation, now, limited, .. } => {
            Command::SetMode { name, incarnation, mode: StreamMode::Provisioned, now, limited }
        }
        Command::ChangeStream { ref mut change, .. } => {
            if let Change::IncreaseRetention { hours } | Change::DecreaseRetention { hours } =
                *change
            {
                *change = Change::Retention { hours };
            }
            command
        }
        _ => command,
    }
}

fn call() -> impl Strategy<Value = Call> {
    let hours = || prop::sample::select(vec![24, 48, 72, 8_760]);
    prop_oneof![
        2 => hours().prop_map(Call::Increase),
        2 => hours().prop_map(Call::Decrease),
        1 => Just(Call::Register),
        1 => any::<bool>().prop_map(|with_consumers| Call::Delete { with_consumers }),
        1 => Just(Call::Provision),
        1 => Just(Call::MakeOnDemand),
        1 => Just(Call::CreateChannel),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(512)
    })]

    #[test]
    fn a_call_succeeds_exactly_if_it_is_legal_when_it_is_applied(
        calls in prop::collection::vec(call(), 2..6),
        steps in prop::collection::vec(0..60_usize, 4..24),
    ) {
        let wrong = Cluster::run(&calls, &steps, std::convert::identity);
        prop_assert!(wrong.is_none(), "{wrong:?}");
    }
}

#[test]
fn races_that_the_older_commands_lose_are_refused() {
    let delete = Call::Delete { with_consumers: false };
    // The first call runs alone. Then the other two are both checked before they commit.
    let steps = [0, 0, 1, 2, 1, 2];
    for calls in [
        [Call::MakeOnDemand, Call::Increase(8_760), Call::Increase(48)],
        [Call::Increase(8_760), Call::Decrease(24), Call::Decrease(48)],
        [Call::MakeOnDemand, Call::Register, delete],
    ] {
        assert!(Cluster::run(&calls, &steps, without_condition).is_some(), "{calls:?}");
        assert!(Cluster::run(&calls, &steps, std::convert::identity).is_none(), "{calls:?}");
    }
    for late in [delete, Call::Provision] {
        let calls = [late, Call::CreateChannel];
        let steps = [0, 1, 1, 0];
        assert!(Cluster::run(&calls, &steps, without_condition).is_some(), "{calls:?}");
        assert!(Cluster::run(&calls, &steps, std::convert::identity).is_none(), "{calls:?}");
    }
}
