//! What the head of a request says about the other attempts of its call.
//!
//! Pure. Invariant: no other module reads a client's ID of a call. Must not know what the call asks
//! for.

use http::StatusCode;
use http::request::Parts;
use tristream_aws::Exception;
use tristream_aws::request::invocation_id;
use tristream_base::planted;

/// The KPL sends an ID, but puts the records of a failed call into a new one.
const KPL_AGENT: &str = "KinesisProducerLibrary";
/// The C++ SDK draws its IDs from a generator that a fork copies, so different calls get the same
/// ID.
const REPEATING_AGENT: &str = "aws-sdk-cpp/";

/// Marks a request whose ID counts, whichever SDK has sent it.
#[derive(Clone, Copy)]
pub(crate) struct TrustsAllSdks;

/// The ID that all attempts of a call have.
pub(super) fn call_id(parts: &Parts) -> Option<&str> {
    let id = invocation_id(&parts.headers)?;
    let is_trusted = !header(parts, "user-agent").contains(REPEATING_AGENT)
        || parts.extensions.get::<TrustsAllSdks>().is_some();
    is_trusted.then_some(id)
}

/// Whether the request says `amz-sdk-request: attempt=1`. Two such requests are two calls, whatever
/// their IDs.
pub(super) fn is_first_attempt(parts: &Parts) -> bool {
    count(parts, "attempt=") == Some(1)
}

/// The other attempts of a call. A call without an ID has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempts {
    /// There may have been an earlier one.
    pub(crate) is_retry: bool,
    /// The client makes another one after a 5xx.
    pub(crate) will_repeat: bool,
}

impl Attempts {
    /// SDKs count their attempts in `amz-sdk-request: attempt=1; max=3`. Older ones count retries
    /// in a header such as `aws-sdk-retry: 0/0`.
    pub(crate) fn of(parts: &Parts) -> Attempts {
        if call_id(parts).is_none() || header(parts, "user-agent").contains(KPL_AGENT) {
            return Attempts::default();
        }
        let is_first = |name| header(parts, name).starts_with("0/");
        let attempt = count(parts, "attempt=")
            .or_else(|| (is_first("aws-sdk-retry") || is_first("amz-sdk-retry")).then_some(1));
        Attempts {
            is_retry: attempt != Some(1) && !planted!(RefusalBeforeDeduplication),
            will_repeat: count(parts, "max=").is_none_or(|max| attempt.unwrap_or(1) < max),
        }
    }

    /// The error for a put that was refused before it reached a shard, or for a change that was
    /// refused. A 503 says that the call had no effect, which is not known of earlier attempts.
    pub(super) fn refusal(self, exception: Exception) -> Exception {
        if !self.is_retry || exception.status != StatusCode::SERVICE_UNAVAILABLE {
            return exception;
        }
        let why = exception.message.map(|(_, why)| why).unwrap_or_default();
        Exception::internal().with_message(format!(
            "An earlier attempt of this call may have taken effect. This attempt was refused: {why}"
        ))
    }
}

/// The number after `name` in the header `amz-sdk-request`.
fn count(parts: &Parts, name: &str) -> Option<u32> {
    let counts = header(parts, "amz-sdk-request");
    counts.split(';').find_map(|pair| pair.trim().strip_prefix(name))?.parse().ok()
}

fn header<'a>(parts: &'a Parts, name: &str) -> std::borrow::Cow<'a, str> {
    let bytes = parts.headers.get(name).map_or(&[][..], |it| it.as_bytes());
    // The strict conversion is several times faster.
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Into::into)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn attempts_are_counted_among_any_other_pairs(attempt in 1..5, max in 1..5, other in "[ -~]{0,20}", gap in " ?") {
            let mut parts = http::Request::new(()).into_parts().0;
            parts.headers.insert("amz-sdk-request", format!("{other};{gap}attempt={attempt};{gap}max={max}").parse().unwrap());
            prop_assert_eq!(Attempts::of(&parts), Attempts::default());
            parts.headers.insert("amz-sdk-invocation-id", 1.into());
            prop_assert_eq!(Attempts::of(&parts), Attempts { is_retry: attempt > 1, will_repeat: attempt < max });
        }

        #[test]
        fn an_attempt_is_the_first_only_if_it_says_so(name in "(aws|amz|xyz)-sdk-retry", retries in 0..12) {
            let head = http::Request::builder().header("aws-sdk-invocation-id", 1).header(&name, format!("{retries}/0"));
            let is_retry = Attempts::of(&head.body(()).unwrap().into_parts().0).is_retry;
            prop_assert_eq!(is_retry, retries > 0 || name.starts_with("xyz"));
        }
    }
}
