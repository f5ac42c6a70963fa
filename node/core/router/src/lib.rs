//! Carries puts, reads and changes of the metadata to the Raft groups that serve them.
//!
//! Each type is a cheap handle. Must not know HTTP, the AWS operations or the controllers.
//!
//! A module imports only from its own row and from earlier rows.
//!
//! | module | job |
//! |---|---|
//! | `error` | [`Error`]: why a request failed, and whether it took effect |
//! | `router` | [`Router`]: leaders, retries, forwarding, read barriers and the metadata |
//! | `reads` | [`Reads`]: pages, seeks, feeds, subscriptions and inspection |
//! | `puts` | [`Puts`]: puts, retried puts and receipts |

mod error;
mod puts;
mod reads;
mod router;

pub use error::Error;
pub use puts::Puts;
pub use reads::Reads;
pub use reads::feed::{Feed, Portion, Portions};
pub use reads::inspection::Replica;
pub use reads::subscription_claim::{Claim, Lost};
pub use reads::subscription_leases::{Held, Holds};
pub use router::confirmed_views::Fresh;
pub use router::leader_search::Route;
pub use router::proposals::judge;
pub use router::retry::{AttemptError, Attempts, Repeat, Turn};
pub use router::unreachable_peers::Absent;
pub use router::{AWAITS_VERSION, Parts, Router, forward};
