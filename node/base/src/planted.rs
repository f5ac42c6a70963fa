//! The planted bugs of the node. They are defined in `proto/src/planted.rs`, because the client has some too.

#[doc(hidden)]
pub use tristream_proto::planted as defined;
#[cfg(feature = "planted")]
pub use tristream_proto::planted::{Plant, is_on, reached, switch_on};

/// Whether this build contains the bugs. With `--workspace`, Cargo enables them for `tristream` too.
pub const COMPILED: bool = cfg!(feature = "planted");

/// Whether this bug is switched on here. Without the feature `planted`: `false`.
#[macro_export]
macro_rules! planted {
    ($plant:ident) => {
        $crate::planted::defined!($plant)
    };
}
