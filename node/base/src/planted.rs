//! The planted bugs of the node. They are defined in `proto/src/planted.rs`, because the client has some too.
//! The builds that contain them also check the conditions of `invariant!`.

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

/// Whether any bug is switched on here. If one is, it counts as reached.
#[doc(hidden)]
pub fn is_any_on() -> bool {
    #[cfg(feature = "planted")]
    if Plant::ALL.iter().copied().any(is_on) {
        return true;
    }
    false
}

/// Like `assert!`, but evaluated only in the simulation and in tests, so that a seed fails at the cause while a user's
/// replicas do not all stop at the same entry. It lets a planted bug pass, because the checkers must find that.
#[doc(hidden)]
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $($message:tt)+) => {
        if $crate::planted::COMPILED || cfg!(test) {
            assert!($holds || $crate::planted::is_any_on(), $($message)+);
        }
    };
}

#[cfg(all(test, feature = "planted"))]
mod tests {
    use super::*;

    #[test]
    fn a_broken_invariant_panics_unless_a_bug_is_planted() {
        let passes = |holds: bool| std::panic::catch_unwind(|| invariant!(holds, "broken")).is_ok();
        assert!(passes(true) && !passes(false));
        switch_on(Some(Plant::NoDedupe));
        assert!(passes(true) && reached() == 0);
        assert!(passes(false));
    }
}
