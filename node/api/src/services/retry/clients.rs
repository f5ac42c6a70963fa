//! The clients whose requests do not mean what their headers say, by their user agents
//! (docs/guides/deduplication.md).
//!
//! Pure. Invariant: a client or a release that is not recognized is taken at its word, because a
//! duplicate is better than a loss. Must not know what a request asks for.

/// The first three numbers of a release.
type Release = [u32; 3];

/// A client whose transport sends a request again if its connection closes without a response. The
/// SDK does not learn of that, so both requests have the same attempt number.
struct Resender {
    /// The user agents contain all of these. The release follows the first one.
    names: &'static [&'static str],
    ids: Ids,
}

/// Whether two calls of a client can have the same ID.
enum Ids {
    Unique,
    UniqueSince(Release),
    Repeated,
}

/// The C++ SDK draws its IDs from a generator that a fork copies.
const CPP: &str = "aws-sdk-cpp/";

const RESENDERS: [Resender; 5] = [
    // libcurl resends on a reused connection: `Curl_retry_request` in its lib/transfer.c. The ID is
    // a hash of the host name, the time and a random number: `invocationId` in the SDK's
    // src/Middleware.php.
    Resender { names: &["aws-sdk-php/"], ids: Ids::Unique },
    // libcurl, as above.
    Resender { names: &[CPP], ids: Ids::Repeated },
    // Since Core 4.0.3.10, `ShouldRetryForStaleConnection` in the SDK's RetryHandler.cs resends up
    // to ten times. All releases take their IDs from `Guid.NewGuid`, in Contexts.cs.
    Resender { names: &["aws-sdk-dotnet-"], ids: Ids::Unique },
    // OkHttp resends with `retryOnConnectionFailure`, which smithy-kotlin's OkHttpEngineConfig.kt
    // sets since 1.6.0. A snapshot copied the generator of IDs until smithy-kotlin#1657, which is
    // part of smithy-kotlin 1.7.3 and so of the SDK 1.8.17.
    Resender { names: &["aws-sdk-kotlin/"], ids: Ids::UniqueSince([1, 8, 17]) },
    // The JavaScript SDK in a browser. Chromium resends on a reused connection:
    // `ShouldResendRequest` in its net/http/http_network_transaction.cc. The IDs come from
    // `getRandomValues`: uuid/v4.ts in smithy-typescript.
    Resender { names: &["aws-sdk-js/", "Mozilla/"], ids: Ids::Unique },
];

const RUBY: &str = "aws-sdk-ruby3/";
/// Before this release, `add_retry_headers` in aws-sdk-core's retry_errors.rb sends `attempt=0`
/// first.
const RUBY_COUNTS_FROM_ONE: Release = [3, 248, 0];

/// The KPL sends an ID, but puts the records of a failed call into a new one.
const KPL: &str = "KinesisProducerLibrary";

/// Whether a client's transport resends requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resends {
    /// It is not known to.
    No,
    /// It does, and a second first attempt with the same ID is such a resend.
    WithUniqueIds,
    /// It does, but a second first attempt with the same ID may also be another call.
    WithRepeatedIds,
}

/// The headers `User-Agent` and `x-amz-user-agent`. A browser lets the SDK set only the second.
pub(super) struct Client<'a>(pub(super) [&'a str; 2]);

impl Client<'_> {
    pub(super) fn resends(&self) -> Resends {
        let is_named = |resender: &&Resender| resender.names.iter().all(|name| self.is(name));
        let Some(Resender { names, ids }) = RESENDERS.iter().find(is_named) else {
            return Resends::No;
        };

        let are_unique = match ids {
            Ids::Unique => true,
            Ids::UniqueSince(first) => self.release(names[0]).is_some_and(|it| it >= *first),
            Ids::Repeated => false,
        };
        if are_unique { Resends::WithUniqueIds } else { Resends::WithRepeatedIds }
    }

    /// Whether its IDs repeat so often that even a counted retry may belong to another call.
    pub(super) fn has_useless_ids(&self) -> bool {
        self.is(CPP)
    }

    /// Ruby resends nothing, but its retry mode `legacy` does not count attempts either. Its IDs
    /// are unique: they come from `SecureRandom`, in aws-sdk-core's invocation_id.rb.
    pub(super) fn is_ruby(&self) -> bool {
        self.is(RUBY)
    }

    pub(super) fn counts_from_zero(&self) -> bool {
        self.release(RUBY).is_some_and(|release| release < RUBY_COUNTS_FROM_ONE)
    }

    pub(super) fn retries_in_new_calls(&self) -> bool {
        self.is(KPL)
    }

    fn is(&self, name: &str) -> bool {
        self.0.iter().any(|agent| agent.contains(name))
    }

    /// The release that follows `name`, without a suffix such as `-beta`.
    fn release(&self, name: &str) -> Option<Release> {
        let (_, rest) = self.0.iter().find_map(|agent| agent.split_once(name))?;
        let text = rest.split([' ', '-']).next()?;
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        Some([numbers.next()??, numbers.next()??, numbers.next()??])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CHROMIUM: &str = "Mozilla/5.0 (X11; Linux x86_64) Chrome/156.0.0.0 Safari/537.36";

    #[test]
    fn javascript_resends_only_in_a_browser() {
        let sdk = "aws-sdk-js/3.1196.0 ua/2.1 lang/js";
        assert_eq!(Client([CHROMIUM, sdk]).resends(), Resends::WithUniqueIds);
        assert_eq!(Client([sdk, "aws-sdk-js/3.1196.0"]).resends(), Resends::No);
        assert_eq!(Client([CHROMIUM, "aws-sdk-rust/1.3.8"]).resends(), Resends::No);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn releases_are_compared_as_numbers(major in 0..3u32, minor in 7..11u32, patch in 0..120u32, rest in "(-beta)?( [ -~]{0,20})?") {
            let agent = format!("aws-sdk-kotlin/{major}.{minor}.{patch}{rest}");
            let is_safe = (major, minor, patch) >= (1, 8, 17);
            prop_assert_eq!(Client([&agent, ""]).resends() == Resends::WithUniqueIds, is_safe);
        }

        #[test]
        fn a_release_that_is_not_understood_changes_nothing(text in "[0-9]{0,12}(\\.[0-9]{0,3})?[a-zü/ ][ -~]{0,9}") {
            let kotlin = format!("aws-sdk-kotlin/{text}");
            prop_assert_eq!(Client([&kotlin, ""]).resends(), Resends::WithRepeatedIds);
            let ruby = format!("{RUBY}{text}");
            prop_assert!(!Client([&ruby, ""]).counts_from_zero());
        }
    }
}
