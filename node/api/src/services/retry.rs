//! What the head of a request says about the other attempts of its call.
//!
//! Pure. Invariant: no other module reads a client's ID of a call. Must not know what the call asks
//! for.

mod clients;

use http::StatusCode;
use http::request::Parts;
use tristream_aws::Exception;
use tristream_aws::request::invocation_id;
use tristream_base::planted;

use self::clients::{Client, Resends};

/// The operations whose names begin like this change nothing, in every service.
const READS: [&str; 8] =
    ["BatchGet", "Describe", "Get", "List", "Query", "Scan", "Subscribe", "TransactGet"];

/// Marks a request whose ID counts, whichever SDK has sent it.
#[derive(Clone, Copy)]
pub(crate) struct TrustsAllSdks;

/// The ID that all attempts of a call have.
pub(super) fn call_id(parts: &Parts) -> Option<&str> {
    let id = invocation_id(&parts.headers)?;
    let is_trusted = trusts_all(parts) || !with_client(parts, |it| it.has_useless_ids());
    is_trusted.then_some(id)
}

/// Whether the request is a first attempt that is not taken for a resend. Two such requests are two
/// calls, whatever their IDs.
pub(super) fn begins_call(parts: &Parts) -> bool {
    with_client(parts, |client| {
        !is_one_with_its_resends(parts, client) && attempt_number(parts, client) == Some(1)
    })
}

fn is_one_with_its_resends(parts: &Parts, client: &Client<'_>) -> bool {
    match resends(client) {
        Resends::No => false,
        Resends::WithUniqueIds => true,
        Resends::WithRepeatedIds => trusts_all(parts),
    }
}

/// The other attempts of a call. A call without an ID has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempts {
    /// There may have been an earlier one, or this one may have been sent before.
    pub(crate) is_retry: bool,
    /// The client makes another one after a 5xx.
    pub(crate) will_repeat: bool,
    /// The number of this one, from 1, if the client counts them.
    pub(crate) number: Option<u32>,
    /// No other call has their ID.
    pub(crate) has_unique_id: bool,
}

impl Attempts {
    pub(crate) fn of(parts: &Parts) -> Attempts {
        with_client(parts, |client| {
            if call_id(parts).is_none() || client.retries_in_new_calls() {
                return Attempts::default();
            }

            let number = attempt_number(parts, client);
            let is_only_request = number == Some(1) && resends(client) == Resends::No;
            Attempts {
                is_retry: !is_only_request && !planted!(RefusalBeforeDeduplication),
                will_repeat: count(parts, "max=").is_none_or(|max| number.unwrap_or(1) < max),
                number,
                has_unique_id: client.is_ruby() || is_one_with_its_resends(parts, client),
            }
        })
    }

    /// The other attempts that may have had an effect. A read has none.
    pub(crate) fn with_effects(parts: &Parts, operation: &str) -> Attempts {
        let is_read = READS.iter().any(|verb| operation.starts_with(verb));
        if is_read { Attempts::default() } else { Attempts::of(parts) }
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

fn trusts_all(parts: &Parts) -> bool {
    parts.extensions.get::<TrustsAllSdks>().is_some()
}

fn with_client<T>(parts: &Parts, look: impl FnOnce(&Client<'_>) -> T) -> T {
    look(&Client([&header(parts, "user-agent"), &header(parts, "x-amz-user-agent")]))
}

fn resends(client: &Client<'_>) -> Resends {
    if planted!(ResendIsNewCall) { Resends::No } else { client.resends() }
}

/// SDKs count their attempts in `amz-sdk-request: attempt=1; max=3`. Older ones count their retries
/// in a header such as `aws-sdk-retry: 0/0`.
fn attempt_number(parts: &Parts, client: &Client<'_>) -> Option<u32> {
    let retries = |name| header(parts, name).split_once('/')?.0.parse::<u32>().ok();
    match count(parts, "attempt=") {
        Some(retries) if client.counts_from_zero() => retries.checked_add(1),
        Some(number) => Some(number),
        None => retries("aws-sdk-retry").or_else(|| retries("amz-sdk-retry"))?.checked_add(1),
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

    fn request(agent: &str, counter: (&str, &str)) -> Parts {
        let head = http::Request::builder().header("amz-sdk-invocation-id", 1);
        let head = head.header("user-agent", agent).header(counter.0, counter.1);
        head.body(()).unwrap().into_parts().0
    }

    /// Whether the request begins a call, and whether it may have been preceded by another one.
    fn meaning(parts: &Parts) -> (bool, bool) {
        (begins_call(parts), Attempts::of(parts).is_retry)
    }

    #[test]
    fn the_client_decides_what_a_first_attempt_means() {
        let first = ("amz-sdk-request", "attempt=1; max=3");
        let zeroth = ("amz-sdk-request", "attempt=0; max=3");
        for (agent, counter, expected) in [
            ("Boto3/1.45.0", first, (true, false)),
            ("", first, (true, false)),
            ("", zeroth, (false, true)),
            ("aws-sdk-java/1.11.600", ("amz-sdk-retry", "0/0/500"), (true, false)),
            ("aws-sdk-php/3.416.2", first, (false, true)),
            ("aws-sdk-php/3.390.0", ("aws-sdk-retry", "0/0"), (false, true)),
            ("aws-sdk-dotnet-framework/4.0.8.1", first, (false, true)),
            ("aws-sdk-kotlin/1.8.16", first, (true, true)),
            ("aws-sdk-kotlin/1.8.17", first, (false, true)),
            ("aws-sdk-ruby3/3.247.0", zeroth, (true, false)),
            ("aws-sdk-ruby3/3.247.0", first, (false, true)),
            ("aws-sdk-ruby3/3.248.0", first, (true, false)),
        ] {
            assert_eq!(meaning(&request(agent, counter)), expected, "{agent} {counter:?}");
        }
    }

    #[test]
    fn trusting_all_sdks_joins_only_the_requests_of_clients_that_resend() {
        for (agent, begins) in
            [("aws-sdk-kotlin/1.6.72", false), ("aws-sdk-cpp/1.11.700", false), ("Boto3/1", true)]
        {
            let mut parts = request(agent, ("amz-sdk-request", "attempt=1"));
            parts.extensions.insert(TrustsAllSdks);
            assert_eq!(meaning(&parts), (begins, !begins), "{agent}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn attempts_are_counted_among_any_other_pairs(attempt in 1..5u32, max in 1..5u32, other in "[ -~]{0,20}", gap in " ?") {
            let mut parts = http::Request::new(()).into_parts().0;
            parts.headers.insert("amz-sdk-request", format!("{other};{gap}attempt={attempt};{gap}max={max}").parse().unwrap());
            prop_assert_eq!(Attempts::of(&parts), Attempts::default());
            parts.headers.insert("amz-sdk-invocation-id", 1.into());
            prop_assert_eq!(Attempts::of(&parts), Attempts { is_retry: attempt > 1, will_repeat: attempt < max, number: Some(attempt), has_unique_id: false });
        }

        #[test]
        fn an_attempt_is_the_first_only_if_it_says_so(name in "(aws|amz|xyz)-sdk-retry", retries in 0..12) {
            let head = http::Request::builder().header("aws-sdk-invocation-id", 1).header(&name, format!("{retries}/0"));
            let is_retry = Attempts::of(&head.body(()).unwrap().into_parts().0).is_retry;
            prop_assert_eq!(is_retry, retries > 0 || name.starts_with("xyz"));
        }
    }
}
