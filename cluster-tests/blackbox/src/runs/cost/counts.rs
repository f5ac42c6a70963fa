//! The four counts of a workload, and their comparison with recorded ones. Pure.

use serde::{Deserialize, Serialize};

/// A count may exceed its recorded value by this much.
pub const RISE_PERCENT_MAX: f64 = 10.0;

/// The work of the nodes. A count that a report omits is zero, and is not compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Instructions in user space.
    pub instructions: f64,
    /// System calls. Threads sleep more or less often on a busy machine, so this count is not
    /// compared.
    pub system_calls: f64,
    /// Calls of the allocator, without those that free memory.
    pub allocations: f64,
    /// gRPC messages between nodes.
    pub messages: f64,
}

impl Counts {
    pub(super) fn add(&mut self, other: &Counts, factor: f64) {
        self.instructions += other.instructions * factor;
        self.system_calls += other.system_calls * factor;
        self.allocations += other.allocations * factor;
        self.messages += other.messages * factor;
    }

    /// Describes each count that has risen too far above `recorded`, or that was not found at all.
    pub fn regressions(&self, recorded: &Counts) -> Vec<String> {
        let pairs = [
            ("instructions", self.instructions, recorded.instructions),
            ("allocations", self.allocations, recorded.allocations),
            ("messages", self.messages, recorded.messages),
        ];
        let judge = |(name, now, before): (&str, f64, f64)| {
            let rise = (now / before - 1.0) * 100.0;
            if now > 0.0 {
                (rise > RISE_PERCENT_MAX)
                    .then(|| format!("{name} rose by {rise:.0} %, from {before:.1} to {now:.1}"))
            } else {
                Some(format!("no {name} were counted: the program may lack its symbols"))
            }
        };
        pairs.into_iter().filter(|(_, _, before)| *before > 0.0).filter_map(judge).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recorded_counts_are_compared() {
        let recorded: Counts = serde_json::from_str(r#"{"allocations": 100}"#).unwrap();
        let now = Counts { instructions: 1000.0, allocations: 120.0, ..Counts::default() };
        assert_eq!(now.regressions(&recorded), ["allocations rose by 20 %, from 100.0 to 120.0"]);
    }

    #[test]
    fn a_count_fails_above_a_tenth_more_and_when_it_is_missing() {
        let recorded =
            Counts { instructions: 1000.0, system_calls: 10.0, allocations: 100.0, messages: 5.0 };
        let within = Counts { instructions: 1099.0, system_calls: 99.0, messages: 1.0, ..recorded };
        assert_eq!(within.regressions(&recorded), [""; 0]);
        let beyond = Counts { instructions: 1110.0, messages: 0.0, ..recorded };
        assert_eq!(
            beyond.regressions(&recorded),
            [
                "instructions rose by 11 %, from 1000.0 to 1110.0",
                "no messages were counted: the program may lack its symbols"
            ]
        );
    }
}
