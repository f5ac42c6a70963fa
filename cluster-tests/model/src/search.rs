//! Hands the model to stateright, which searches it breadth first or serves it to a browser.

use std::fmt;
use std::net::SocketAddr;
use std::ops::ControlFlow::Continue;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, ensure};
use stateright::{Checker, HasDiscoveries, Model, Path, Property};
use tristream_proto::planted::{self, Plant};

use crate::action::{Action, Step, list};
use crate::bounds::Bounds;
use crate::picture::picture;
use crate::promises::{PROMISES, child_knows_a_parents_call};
use crate::state::State;
use crate::steps::World;

const WITNESS: &str = "a child knows a call that its parent stored";

/// The result of a search.
#[derive(Debug)]
pub struct Verdict {
    /// The promises that were checked.
    pub promises: Vec<&'static str>,
    /// How many distinct states were reached.
    pub states: usize,
    /// Whether the limit on states was sufficient.
    pub is_complete: bool,
    /// Whether some open child knew a call that its parent had stored.
    pub has_handed_over: bool,
    /// One of the shortest, if a promise is broken.
    pub counterexample: Option<Counterexample>,
}

/// Steps that break a promise.
#[derive(Debug)]
pub struct Counterexample {
    /// The promise's name.
    pub promise: &'static str,
    /// What is wrong after the last step.
    pub breach: String,
    /// From the first state on.
    pub steps: Vec<Step>,
}

struct Resharding {
    world: World,
    plants: Vec<Plant>,
    promises: Vec<&'static str>,
    /// Stateright would replace the shortest counterexample with later ones, so only the first is
    /// reported.
    is_broken: AtomicBool,
    has_handed_over: AtomicBool,
    is_stopped: AtomicBool,
}

/// An action, and the state that it leads to.
#[derive(Clone, PartialEq)]
struct Transition(Action, State);

impl fmt::Debug for Transition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.sentence(&self.1))
    }
}

impl Resharding {
    fn new(bounds: Bounds, plants: &[Plant], only: Option<&str>) -> anyhow::Result<Resharding> {
        bounds.check()?;
        let all = || PROMISES.iter().map(|(name, _)| *name);
        let promises = Vec::from_iter(all().filter(|name| only.is_none_or(|only| only == *name)));
        ensure!(!promises.is_empty(), "the model's promises are {}", list(all()));
        let [is_broken, has_handed_over, is_stopped] = Default::default();
        let world = World::new(bounds);
        let plants = plants.to_vec();
        Ok(Resharding { world, plants, promises, is_broken, has_handed_over, is_stopped })
    }

    /// Bugs are switched on for a thread, and stateright starts threads of its own.
    fn world(&self) -> &World {
        planted::switch_on_all(&self.plants);
        &self.world
    }

    fn promise<const N: usize>() -> Property<Resharding> {
        Property::always(PROMISES[N].0, |model: &Resharding, state| {
            PROMISES[N].1(model.world(), state).is_none() || model.is_broken.swap(true, Relaxed)
        })
    }

    fn counterexample(&self, steps: Vec<Step>, last: &State) -> Option<Counterexample> {
        let mut checked = PROMISES.iter().filter(|(name, _)| self.promises.contains(name));
        let (promise, breach) =
            checked.find_map(|(name, check)| Some((*name, check(self.world(), last)?)))?;
        Some(Counterexample { promise, breach, steps })
    }
}

/// The steps of a path, and its last state.
fn told(path: Path<State, Transition>) -> (Vec<Step>, State) {
    let last = *path.last_state();
    let steps = path.into_vec().into_iter();
    (steps.filter_map(|(before, it)| it.map(|it| it.0.told(&before, &it.1))).collect(), last)
}

impl Model for Resharding {
    type State = State;
    type Action = Transition;

    fn init_states(&self) -> Vec<State> {
        vec![self.world().first_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Transition>) {
        let _ = self.world().steps(state, false, &mut |action, after| {
            actions.push(Transition(action, after));
            Continue(())
        });
    }

    fn next_state(&self, _: &State, transition: Transition) -> Option<State> {
        Some(transition.1)
    }

    fn within_boundary(&self, _: &State) -> bool {
        !self.is_stopped.load(Relaxed)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let all: [_; PROMISES.len()] = [
            Self::promise::<0>(),
            Self::promise::<1>(),
            Self::promise::<2>(),
            Self::promise::<3>(),
            Self::promise::<4>(),
            Self::promise::<5>(),
        ];
        let witness = Property::sometimes(WITNESS, |model: &Self, state| {
            let seen = &model.has_handed_over;
            !seen.load(Relaxed) && child_knows_a_parents_call(state) && !seen.swap(true, Relaxed)
        });
        all.into_iter().filter(|it| self.promises.contains(&it.name)).chain([witness]).collect()
    }

    fn as_svg(&self, path: Path<State, Transition>) -> Option<String> {
        let (steps, last) = told(path);
        let breach = self.counterexample(vec![], &last).map(|it| it.breach);
        Some(picture(&steps, &breach.unwrap_or_default()))
    }
}

/// Checks every order of events within the bounds, for all promises or `only` one. `goes_on` is
/// told the number of states many times a second, and can stop the search.
pub fn search(
    bounds: Bounds,
    plants: &[Plant],
    only: Option<&str>,
    goes_on: &mut dyn FnMut(usize) -> bool,
) -> anyhow::Result<Verdict> {
    // With more threads, the first counterexample need not be the shortest.
    let checker = Resharding::new(bounds, plants, only)?.checker().threads(1);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs();
    while !checker.is_done() {
        if !goes_on(checker.unique_state_count()) {
            checker.model().is_stopped.store(true, Relaxed);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let checker = checker.join();
    let model = checker.model();
    let path = model.promises.iter().find_map(|name| checker.discovery(name));
    Ok(Verdict {
        promises: model.promises.clone(),
        states: checker.unique_state_count(),
        is_complete: !model.is_stopped.load(Relaxed),
        has_handed_over: model.has_handed_over.load(Relaxed),
        counterexample: path.map(told).and_then(|(steps, last)| model.counterexample(steps, &last)),
    })
}

/// Takes the steps with these sentences. Returns them if they break a promise, and otherwise says
/// why they do not.
pub fn replay(
    bounds: Bounds,
    plants: &[Plant],
    only: Option<&str>,
    sentences: &[String],
) -> anyhow::Result<Result<Counterexample, String>> {
    let model = Resharding::new(bounds, plants, only)?;
    // Two steps can have the same sentence, so all of them are followed.
    #[expect(clippy::mutable_key_type, reason = "a state is hashed by the numbers of its parts")]
    let mut paths = ahash::HashMap::from_iter([(model.world().first_state(), vec![])]);
    for (number, sentence) in (1..).zip(sentences) {
        for (before, steps) in std::mem::take(&mut paths) {
            for (Transition(action, _), after) in model.next_steps(&before) {
                let step = action.told(&before, &after);
                if step.sentence == *sentence {
                    paths.insert(after, [&steps[..], &[step]].concat());
                }
            }
        }
        if paths.is_empty() {
            return Ok(Err(format!("Step {number} is not possible: {sentence}")));
        }
    }
    let found = paths.into_iter().find_map(|(last, steps)| model.counterexample(steps, &last));
    Ok(found.ok_or_else(|| "All steps are possible, and the promise holds.".to_owned()))
}

/// Serves stateright's explorer until the process ends. `ready` is told its address.
pub fn explore(
    bounds: Bounds,
    plants: &[Plant],
    only: Option<&str>,
    address: SocketAddr,
    ready: &dyn Fn(SocketAddr),
) -> anyhow::Result<()> {
    let model = Resharding::new(bounds, plants, only)?;
    // Stateright panics if it cannot listen.
    let free = std::net::TcpListener::bind(address).and_then(|listener| listener.local_addr());
    let address = free.with_context(|| {
        format!("cannot listen on {address}; choose another address with --listen")
    })?;
    ready(address);
    model.checker().threads(1).serve(address);
    Ok(())
}
