//! The operations. Each is a function that validates a call and returns the request that will run
//! on the rows.

mod definition;
mod description;
pub(crate) mod get;
mod key_condition;
mod members;
pub(crate) mod page;
pub(crate) mod settings;
pub(crate) mod tables;
pub(crate) mod write;

/// A page or a batch ends with the item that brings it to this size.
const PAGE_BYTES_MAX: usize = 1 << 20;
const TRANSACTION_ITEMS_MAX: usize = 100;
/// The most bytes of the items that a transaction reads or writes.
const TRANSACTION_BYTES_MAX: usize = 4 << 20;

const DUPLICATE_KEYS: &str = "Provided list of item keys contains duplicates";
const DUPLICATE_ITEMS: &str = "Transaction request cannot include multiple operations on one item";
const TRANSACTION_TOO_LARGE: &str = "Transaction payload size cannot exceed 4MB";
