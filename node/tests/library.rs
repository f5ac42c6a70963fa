//! A program written against the released library still compiles, and its nodes serve.
//!
//! If this does not compile, a change breaks users: keep the old path as a re-export. Lines are
//! added here after a release, and never changed. `xtask/tests/released` guards the paths and
//! members of 0.8.0, in all crates.

#[path = "library/aliases.rs"]
mod aliases;
#[path = "library/embedding.rs"]
mod embedding;
#[path = "library/paths.rs"]
mod paths;
