//! Whether a client will repeat its call, under the same ID, after a 5xx.
//!
//! Pure. Must not know what the call asks for.

use http::HeaderMap;
use tristream_aws::request::invocation_id;

/// The KPL sends an ID, but puts the records of a failed call into a new one.
const KPL_AGENT: &str = "KinesisProducerLibrary";

/// An attempt that the client will repeat if it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Repeat {
    /// Whether there was an earlier attempt, which may have taken effect.
    pub(crate) is_retry: bool,
}

impl Repeat {
    /// `None` if the request is the last attempt of its call. SDKs count them in `amz-sdk-request: attempt=1; max=3`.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Repeat> {
        invocation_id(headers)?;
        let text =
            |name| String::from_utf8_lossy(headers.get(name).map_or(&[], |it| it.as_bytes()));
        let counts = text("amz-sdk-request");
        let count = |name: &str| -> Option<u32> {
            counts.split(';').find_map(|pair| pair.trim().strip_prefix(name))?.parse().ok()
        };
        let attempt = count("attempt=").unwrap_or(1);
        let is_last = count("max=").is_some_and(|max| attempt >= max);
        (!is_last && !text("user-agent").contains(KPL_AGENT))
            .then_some(Repeat { is_retry: attempt > 1 })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn attempts_are_counted_among_any_other_pairs(attempt in 1..5, max in 1..5, other in "[ -~]{0,20}", gap in " ?") {
            let mut headers = HeaderMap::new();
            headers.insert("amz-sdk-request", format!("{other};{gap}attempt={attempt};{gap}max={max}").parse().unwrap());
            prop_assert_eq!(Repeat::of(&headers), None);
            headers.insert("amz-sdk-invocation-id", 1.into());
            prop_assert_eq!(Repeat::of(&headers), (attempt < max).then_some(Repeat { is_retry: attempt > 1 }));
        }
    }
}
