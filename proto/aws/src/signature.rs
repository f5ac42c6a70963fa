//! The verifier of AWS Signature Version 4, in the `Authorization` header or in a presigned query.
//!
//! A request is authentic only if [`Signature::of`], [`Signature::check`] and [`Signature::verify`]
//! all succeed. Must not know who has a key, or read a clock.

mod errors;
mod fields;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::time::Duration;

use chrono::{DateTime, NaiveDate};
use http::header::HOST;
use http::request::Parts;
use tristream_proto::domain::{Timestamp, is_region};
use tristream_proto::sigv4::{self, ALGORITHM, Scope, SigningKey, format_time};

pub use self::errors::unknown_key;
use self::errors::{incomplete, invalid};
use self::fields::{Fields, Source};
use crate::request::Credential;
use crate::{Exception, echo};

/// How far the time of a request may be from the server's.
const SKEW_MAX: Duration = Duration::from_secs(5 * 60);
/// The largest `X-Amz-Expires`: seven days.
const EXPIRES_SECONDS_MAX: u64 = 7 * 24 * 60 * 60;
/// Headers whose first value alone is used, so that a second one would be signed but ignored.
const SINGLE_HEADERS: [&str; 6] =
    ["host", "authorization", "x-amz-target", "x-amz-date", "date", "x-amz-security-token"];

/// The signature of a request, well formed but not yet verified.
pub struct Signature<'a> {
    parts: &'a Parts,
    /// Its `time` has the form `YYYYMMDDTHHMMSSZ`.
    fields: Fields<'a>,
    time: Timestamp,
    /// How long after `time` the signature is valid.
    lifetime: Duration,
}

impl<'a> Signature<'a> {
    /// The signature in the `Authorization` header or in a presigned query.
    ///
    /// # Errors
    /// There is none or there are both, it is incomplete or malformed, or the request is ambiguous.
    pub fn of(parts: &'a Parts) -> Result<Signature<'a>, Exception> {
        let mut fields = Fields::of(parts)?;
        refuse_ambiguous_headers(parts)?;
        if fields.algorithm != ALGORITHM {
            return Err(errors::algorithm(&fields.algorithm));
        }
        if fields.credential.split('/').count() != 5 {
            return Err(incomplete(format!(
                "Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term, got '{}'",
                echo(&fields.credential)
            )));
        }

        // A repeated name would also let a small request expand into a huge canonical request.
        let names = &fields.signed_headers;
        if !names.split(';').is_sorted_by(|a, b| a < b)
            || names.bytes().any(|byte| byte.is_ascii_uppercase())
        {
            return Err(incomplete("SignedHeaders must be lowercase, sorted and distinct."));
        }

        if let (Source::Date, Some(time)) = (fields.source, http_time(&fields.time)) {
            fields.time = Cow::Owned(format_time(time));
        }
        let time = basic_time(&fields.time).ok_or_else(|| {
            incomplete(format!(
                "Date must be in ISO-8601 'basic format'. Got '{}'. See http://en.wikipedia.org/wiki/ISO_8601",
                echo(&fields.time)
            ))
        })?;
        let lifetime = fields.expires.as_deref().map_or(Ok(SKEW_MAX), lifetime)?;
        let signature = Signature { parts, fields, time, lifetime };

        // The server routes a request by its `Credential`, which therefore must be the one that is
        // verified.
        let [access_key, _, region, service, _] = signature.credential();
        let verified = Credential { access_key, region: Some(region), service: Some(service) };
        if Credential::of(parts) != Some(verified) {
            return Err(incomplete("The 'Credential' parameter is malformed."));
        }
        Ok(signature)
    }

    /// The access key ID, which has 1 to 128 bytes.
    pub fn access_key(&self) -> &str {
        self.credential()[0]
    }

    /// The scope of the signing key.
    pub fn scope(&self) -> Scope<'_> {
        let [_, date, region, service, _] = self.credential();
        Scope { date, region, service }
    }

    /// When the client says that it signed the request.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Checks everything that needs no secret. `service` is the signing name of the service that is
    /// called.
    ///
    /// # Errors
    /// A required header is not signed, a signed one is absent, the signature is not valid now, or
    /// the scope is wrong.
    pub fn check(&self, service: &str, now: Timestamp) -> Result<(), Exception> {
        self.check_headers()?;
        self.check_time(now)?;
        self.check_scope(service)
    }

    /// Compares the signature with the expected one in constant time. `payload` is the
    /// [`sigv4::payload_hash`] of the body as it was received, or [`sigv4::NATIVE_PAYLOAD`]. It
    /// must never come from `X-Amz-Content-Sha256`.
    ///
    /// # Errors
    /// They differ.
    pub fn verify(&self, payload: &str, key: &SigningKey) -> Result<(), Exception> {
        let Fields { signed_headers, time, signature, .. } = &self.fields;
        let request = sigv4::canonical_request(self.parts, signed_headers, payload);
        let text = sigv4::string_to_sign(time, self.scope(), &request);
        let matches = hex::decode(signature.as_bytes()).is_ok_and(|sent| key.verify(&text, &sent));
        matches.then_some(()).ok_or_else(errors::mismatch)
    }

    /// The access key ID, date, region, service and terminator.
    fn credential(&self) -> [&str; 5] {
        let mut elements = self.fields.credential.split('/');
        std::array::from_fn(|_| elements.next().unwrap_or_default())
    }

    fn check_headers(&self) -> Result<(), Exception> {
        let names = || self.fields.signed_headers.split(';');
        let is_host = |name: &str| matches!(name, "host" | ":authority");
        let is_signed = |header: &str| names().any(|name| name.eq_ignore_ascii_case(header));
        let is_sent = |name: &str| {
            if is_host(name) {
                sigv4::host(self.parts).is_some()
            } else {
                self.parts.headers.contains_key(name)
            }
        };
        if !names().any(is_host) {
            return Err(errors::unsigned("'Host' or ':authority'"));
        }
        let date = match self.fields.source {
            Source::AmzDate => Some("X-Amz-Date"),
            Source::Date => Some("Date"),
            Source::Query => None,
        };
        let target = is_sent("x-amz-target").then_some("X-Amz-Target");
        let own =
            [sigv4::ACCOUNT_HEADER, sigv4::ROLE_HEADER].into_iter().filter(|name| is_sent(name));
        if let Some(name) = date.into_iter().chain(target).chain(own).find(|name| !is_signed(name))
        {
            return Err(errors::unsigned(&format!("'{name}'")));
        }
        names().find(|name| !is_sent(name)).map_or(Ok(()), |name| {
            Err(invalid(format!("'{}' is a 'SignedHeader' but is not in the request.", echo(name))))
        })
    }

    fn check_time(&self, now: Timestamp) -> Result<(), Exception> {
        let earliest = now.before(self.lifetime);
        let latest = now.after(SKEW_MAX);
        let (problem, limit, sign, span) = if self.time.seconds() < earliest.seconds() {
            (["expired", "now earlier"], earliest, '-', self.lifetime)
        } else if self.time > latest {
            (["not yet current", "still later"], latest, '+', SKEW_MAX)
        } else {
            return Ok(());
        };
        let span = match span.as_secs() {
            seconds if seconds % 60 == 0 => format!("{} min.", seconds / 60),
            seconds => format!("{seconds} sec."),
        };
        let [state, relation] = problem;
        let [time, limit, now] = [self.time, limit, now].map(format_time);
        Err(invalid(format!(
            "Signature {state}: {time} is {relation} than {limit} ({now} {sign} {span})"
        )))
    }

    fn check_scope(&self, expected: &str) -> Result<(), Exception> {
        let [_, date, region, service, terminator] = self.credential();
        Err(invalid(if !is_region(region) && region != sigv4::OWN_REGION {
            format!("Credential should be scoped to a valid region, not '{}'.", echo(region))
        } else if service != expected {
            format!("Credential should be scoped to correct service: '{expected}'")
        } else if terminator != "aws4_request" {
            format!(
                "Credential should be scoped with a valid terminator: 'aws4_request', not '{}'.",
                echo(terminator)
            )
        } else if self.fields.time.get(..8) != Some(date) {
            "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP.".to_owned()
        } else {
            return Ok(());
        }))
    }
}

fn refuse_ambiguous_headers(parts: &Parts) -> Result<(), Exception> {
    let is_repeated = |name: &&str| parts.headers.get_all(*name).iter().nth(1).is_some();
    if let Some(name) = SINGLE_HEADERS.into_iter().find(is_repeated) {
        return Err(incomplete(format!("The request has more than one '{name}' header.")));
    }
    match (parts.headers.get(HOST), parts.uri.authority()) {
        (Some(host), Some(authority)) if host != authority.as_str() => {
            Err(invalid("'Host' and ':authority' must be equal."))
        }
        _ => Ok(()),
    }
}

/// Parses `X-Amz-Expires`.
fn lifetime(text: &str) -> Result<Duration, Exception> {
    let seconds = number(text).map(u64::from).filter(|it| (1..=EXPIRES_SECONDS_MAX).contains(it));
    seconds.map(Duration::from_secs).ok_or_else(|| {
        incomplete(format!("X-Amz-Expires must be between 1 and {EXPIRES_SECONDS_MAX} seconds."))
    })
}

/// Parses `YYYYMMDDTHHMMSSZ`.
fn basic_time(text: &str) -> Option<Timestamp> {
    if (text.get(8..9), text.get(15..)) != (Some("T"), Some("Z")) {
        return None;
    }
    let at = |start: usize, end: usize| number(text.get(start..end)?);
    let day = NaiveDate::from_ymd_opt(at(0, 4)?.try_into().ok()?, at(4, 6)?, at(6, 8)?)?;
    let time = day.and_hms_opt(at(9, 11)?, at(11, 13)?, at(13, 15)?)?;
    time.and_utc().timestamp_millis().try_into().ok().map(Timestamp)
}

/// Parses HTTP's format: `Sun, 30 Aug 2015 12:36:00 GMT`.
fn http_time(text: &str) -> Option<Timestamp> {
    DateTime::parse_from_rfc2822(text).ok()?.timestamp_millis().try_into().ok().map(Timestamp)
}

/// Parses decimal digits without a sign.
fn number(text: &str) -> Option<u32> {
    if text.starts_with('+') { None } else { text.parse().ok() }
}
