//! Hides the fields of a large struct from the compiler's proofs of `Send` and `Sync`.
//!
//! The compiler repeats these proofs, through every nested type, for each method of a gRPC service
//! that holds the struct. Behind a trait object they take one step. An access costs one indirect
//! call.

use std::borrow::Borrow;
use std::ops::Deref;

/// A `T` that was proven `Send` and `Sync` where it was created.
pub struct Opaque<T>(Box<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    /// Moves `value` to the heap.
    pub fn new(value: T) -> Opaque<T> {
        Opaque(Box::new(value))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
