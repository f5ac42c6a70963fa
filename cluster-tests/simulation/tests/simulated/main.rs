//! Whole clusters in simulation: random seeds keep every promise, and planted bugs are found.

mod durability;
mod growth;
mod lab;
mod links;
mod model;
mod planted;
mod planted_log;
mod recovery;
mod scenarios;
mod simulation;
