//! The parameters of faults, with their names in JSON and on the command line, and their bounds.

use std::ops::RangeInclusive;
use std::time::Duration;

/// How long a fault lasts by default.
pub const LAST_DEFAULT: Duration = Duration::from_secs(60);
/// The longest time for a fault.
pub const LAST_MAX: Duration = Duration::from_secs(600);
/// The longest delay, random part included.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(60);
/// How far all faults together may move a node's clock. Signatures allow for five minutes.
pub const OFFSET_MS_MAX: i64 = 240_000;

/// A number that says how severe a fault is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// Its name in JSON.
    pub member: &'static str,
    /// Its name on the command line.
    pub flag: &'static str,
    pub help: &'static str,
    pub unit: Unit,
    /// Zero is allowed only where it is the default, because the fault would do nothing.
    pub bounds: RangeInclusive<i64>,
    /// The values that a random run draws. Examples show the highest one.
    pub usual: RangeInclusive<i64>,
    /// `None` if the parameter is required.
    pub default: Option<i64>,
}

/// What the numbers of a parameter count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Milliseconds,
    /// JSON has a fraction of 1 instead.
    Percent,
    /// The name of the parameter says it.
    Plain,
}

impl Unit {
    /// A value as the command line takes it.
    pub fn text(self, value: i64) -> String {
        match self {
            Unit::Milliseconds if value != 0 && value % 1_000 == 0 => format!("{}s", value / 1_000),
            Unit::Milliseconds => format!("{value}ms"),
            Unit::Percent => format!("{value}%"),
            Unit::Plain => value.to_string(),
        }
    }

    /// A value as JSON has it.
    pub fn json(self, value: i64) -> serde_json::Value {
        if self == Unit::Percent { (value as f64 / 100.0).into() } else { value.into() }
    }
}

impl Parameter {
    /// Checks a value from JSON.
    pub(crate) fn check(&self, value: f64) -> anyhow::Result<()> {
        let member = self.member;
        if self.unit == Unit::Percent {
            anyhow::ensure!(
                value > 0.0 && value <= 1.0,
                "{member} must be more than 0 and at most 1"
            );
            return Ok(());
        }

        let min = *self.bounds.start();
        let max = *self.bounds.end();
        anyhow::ensure!(
            self.bounds.contains(&(value as i64)),
            "{member} must be between {min} and {max}"
        );
        anyhow::ensure!(value != 0.0 || self.default == Some(0), "{member} must not be 0");
        Ok(())
    }
}

pub(crate) const DELAY: Parameter = Parameter {
    member: "delay_ms",
    flag: "by",
    help: "The delay",
    unit: Unit::Milliseconds,
    bounds: 1..=DELAY_MAX.as_millis() as i64,
    usual: 20..=200,
    default: None,
};

pub(crate) const JITTER: Parameter = Parameter {
    member: "random_ms",
    flag: "jitter",
    help: "Maximum random delay to add to each message",
    bounds: 0..=DELAY_MAX.as_millis() as i64,
    default: Some(0),
    ..DELAY
};

pub(crate) const SHARE_OF_MESSAGES: Parameter = Parameter {
    member: "share",
    flag: "share",
    help: "Percentage of messages to drop",
    unit: Unit::Percent,
    bounds: 0..=100,
    usual: 10..=30,
    default: None,
};

pub(crate) const SHARE_OF_CALLS: Parameter =
    Parameter { help: "Percentage of the calls", default: Some(100), ..SHARE_OF_MESSAGES };

pub(crate) const KBITS: Parameter = Parameter {
    member: "kbits",
    flag: "kbits",
    help: "Kilobits per second in each direction, which all connections to one zone share",
    unit: Unit::Plain,
    bounds: 1..=10_000_000,
    usual: 500..=2_000,
    default: None,
};

pub(crate) const GRAY_BYTES_DEFAULT: i64 = 1_400;

pub(crate) const BYTES_MAX: Parameter = Parameter {
    member: "bytes_max",
    flag: "bytes-max",
    help: "Size of the largest message that passes",
    unit: Unit::Plain,
    // Less than the largest message of a connection, so that every gray link can hold one.
    bounds: 1..=16_000,
    usual: 1_000..=GRAY_BYTES_DEFAULT,
    default: Some(GRAY_BYTES_DEFAULT),
};

pub(crate) const OFFSET: Parameter = Parameter {
    member: "offset_ms",
    flag: "by",
    help: "How far the clock is set forward, or back if negative",
    unit: Unit::Milliseconds,
    bounds: -OFFSET_MS_MAX..=OFFSET_MS_MAX,
    usual: -30_000..=30_000,
    default: None,
};

pub(crate) const PPM: Parameter = Parameter {
    member: "ppm",
    flag: "ppm",
    help: "Parts per million by which the clock runs fast, or slow if negative",
    unit: Unit::Plain,
    // At this rate, the longest fault just reaches the largest offset.
    bounds: -400_000..=400_000,
    usual: -50_000..=50_000,
    default: None,
};
