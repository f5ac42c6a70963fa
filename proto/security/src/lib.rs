//! The pure parts of security. This crate does no I/O, and its callers supply the time and all
//! randomness.
//!
//! ```text
//!  secret        the cluster secret, and the keys that derive from it
//!  keyring       encrypts small values for the metadata, through any number of rotations
//!  data_key      encrypts batches of records
//!  storage_keys  the keys of a cluster without a secret, and their copies in backups
//!  authority     the certificates of the peer port
//!  token         bearer tokens for monitors and the console
//!  session       temporary credentials of a role
//!  directory     users, their keys and their policies
//!  policy        IAM's policy language
//! ```

pub mod authority;
pub mod directory;
pub mod policy;
pub mod session;
pub mod token;

mod data_key;
mod keyring;
mod secret;
mod storage_keys;

pub use data_key::{DataKey, SALT_BYTES};
pub use keyring::{Keyring, Lineage, MissingKey, NONCE_BYTES, Wrapped};
pub use secret::{SECRET_BYTES, Secret, Secrets};
pub use storage_keys::{KeyCopy, StorageKeys};

/// The configuration of property tests, which generate the same cases in every run.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
    proptest::test_runner::Config { rng_seed, ..Default::default() }
}
