//! Tests of the commands: each on a view, with the view after it and its outcome.

mod encryption;
mod modes;
mod nodes;
mod random;
mod rescale;
mod reshards;
mod settings;
mod streams;

use super::*;
use crate::metadata::Change;
use crate::metadata::testing::name;
