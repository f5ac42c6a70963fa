//! Tests the client against a fake cluster on loopback, whose nodes follow a script.

mod addresses;
mod fake;
mod fake_probe;
mod lifecycle;
mod puts;
mod reads;
mod resharding;
mod secured;
mod small_puts;
mod stale;
