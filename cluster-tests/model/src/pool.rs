//! Keeps each distinct value once, and each transition between values, so that a state is a few
//! pointers and the real code runs once for each distinct input. Values are never freed: a search
//! keeps all of them anyway.

use std::hash::{Hash, Hasher};
use std::ops::Deref;

use ahash::HashMap;
use parking_lot::Mutex;

/// A value of a [`Pool`]. It is compared by its number.
pub(crate) struct Ref<T: 'static>(&'static (u32, T));

impl<T> Ref<T> {
    pub(crate) fn number(self) -> u32 {
        self.0.0
    }
}

impl<T> Copy for Ref<T> {}

impl<T> Clone for Ref<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Deref for Ref<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.1
    }
}

impl<T> Eq for Ref<T> {}

impl<T> PartialEq for Ref<T> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.0, other.0)
    }
}

impl<T> Hash for Ref<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.number().hash(hasher);
    }
}

/// The results of a pure function.
pub(crate) struct Memo<K, V>(Mutex<HashMap<K, V>>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Memo(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Copy> Memo<K, V> {
    pub(crate) fn get(&self, key: K, compute: impl FnOnce() -> V) -> V {
        *self.0.lock().entry(key).or_insert_with(compute)
    }
}

/// Values by a text that identifies them.
pub(crate) type Pool<T> = Memo<String, Ref<T>>;

impl<T> Pool<T> {
    pub(crate) fn keep(&self, identity: String, value: T) -> Ref<T> {
        let mut values = self.0.lock();
        let number = values.len() as u32;
        *values.entry(identity).or_insert_with(|| Ref(Box::leak(Box::new((number, value)))))
    }
}
