//! A program written against release 0.4.0 or 0.7.0 still compiles.
//!
//! Every public item is used with its types, every struct with public fields is built by a literal,
//! and every enum is matched exhaustively, unless it is `#[non_exhaustive]`. If this does not
//! compile, a change breaks users: add a new type or method instead. Lines are added here after a
//! release, and never changed. `proto/tests/released.rs` guards the wire messages, and
//! `xtask/tests/released` what release 0.8.0 added.

#![allow(dead_code, clippy::too_many_arguments, clippy::extra_unused_type_parameters)]

macro_rules! implements {
    ($type:ty: $($traits:tt)+) => {
        const _: () = {
            const fn check<T: $($traits)+>() {}
            check::<$type>();
        };
    };
}

mod added_in_0_7;
mod client;
mod domain;
mod recording;
mod reexported_in_0_7;

fn has_type<T>(_: T) {}
