//! A model of resharding that runs the real state machines, saga and walker
//! (docs/internals/model.md).
//!
//! Invariant: the search and the validation of simulated runs take their steps with the same
//! functions, which are those of `group`, `attempt` and `reader`. Must not know how a cluster is
//! simulated.
//!
//! | part | file |
//! |---|---|
//! | a shard: its Raft group as one log, and its leader | `group.rs` |
//! | one attempt of the controller at a reshard | `attempt.rs` |
//! | a consumer | `reader.rs` |
//! | the bounds of a search, and those in which each planted bug is found | `bounds.rs` |
//! | the states of a search, and the steps between them | `state.rs`, `steps.rs`, `pool.rs` |
//! | what must hold in every state | `promises.rs` |
//! | the search and the explorer | `search.rs` |
//! | steps as sentences, and as a picture | `action.rs`, `picture.rs` |
//! | the events of a simulated run, and their validation | `events.rs`, `validation.rs` |

mod action;
mod attempt;
mod bounds;
mod events;
mod group;
mod picture;
mod pool;
mod promises;
mod reader;
mod search;
mod state;
mod steps;
mod validation;

pub use action::{ACTIONS, Cue, Step};
pub use bounds::{Bounds, PLANTED, Planted};
pub use events::record_events;
pub use picture::picture;
pub use search::{Counterexample, Verdict, explore, replay, search};
pub use validation::validate;

/// Why the model does not allow a step.
type Refusal = &'static str;

fn require(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    condition.then_some(()).ok_or(refusal)
}
