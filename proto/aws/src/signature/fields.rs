//! Finds the fields of a signature in the headers or the query. It refuses missing and repeated
//! fields, and does not interpret their values.

use std::borrow::Cow;

use http::header::{AUTHORIZATION, DATE};
use http::request::Parts;

use super::errors::{incomplete, invalid, missing};
use crate::{Exception, echo, request};

/// The parameters of the header, in the order in which AWS reports missing ones.
const IN_HEADER: [&str; 3] = ["Credential", "Signature", "SignedHeaders"];
/// The parameters of a presigned query. The first [`REQUIRED_IN_QUERY`] are in the order in which
/// AWS reports missing ones.
const IN_QUERY: [&str; 7] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
];
const REQUIRED_IN_QUERY: usize = 5;

/// The values of [`IN_QUERY`], unescaped.
type Query<'a> = [Option<Cow<'a, str>>; IN_QUERY.len()];

/// Where the time of a signature comes from.
#[derive(Clone, Copy)]
pub(super) enum Source {
    AmzDate,
    Date,
    Query,
}

/// The fields of a signature. Only those that were escaped in a query are copies.
pub(super) struct Fields<'a> {
    pub(super) algorithm: Cow<'a, str>,
    pub(super) credential: Cow<'a, str>,
    pub(super) signature: Cow<'a, str>,
    pub(super) signed_headers: Cow<'a, str>,
    pub(super) time: Cow<'a, str>,
    pub(super) source: Source,
    pub(super) expires: Option<Cow<'a, str>>,
}

impl<'a> Fields<'a> {
    pub(super) fn of(parts: &'a Parts) -> Result<Fields<'a>, Exception> {
        let query = query(parts)?;
        let [algorithm, _, signature, ..] = &query;
        match (parts.headers.get(AUTHORIZATION), algorithm) {
            (None, None) => Err(missing()),
            (None, Some(_)) => Fields::in_query(query),
            (Some(_), Some(_)) => Err(invalid(
                "Found both 'X-Amz-Algorithm' as a query-string param and 'Authorization' as HTTP header.",
            )),
            (Some(header), None) => {
                let text = str::from_utf8(header.as_bytes());
                let text = text.map_err(|_| incomplete("Authorization header is not UTF-8."))?;
                let fields = Fields::in_header(parts, text)?;
                // The canonical request omits this parameter, so it would be unsigned.
                signature.as_ref().map_or(Ok(fields), |_| {
                    Err(invalid(
                        "Found both 'X-Amz-Signature' as a query-string param and 'Authorization' as HTTP header.",
                    ))
                })
            }
        }
    }

    fn in_header(parts: &'a Parts, text: &'a str) -> Result<Fields<'a>, Exception> {
        let (algorithm, parameters) = request::authorization(text);
        let mut values = [None; IN_HEADER.len()];
        let mut has_extra = false;
        for parameter in parameters.flat_map(str::split_ascii_whitespace) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let at = IN_HEADER.iter().position(|known| *known == name);
            has_extra |= at.is_none_or(|at| values[at].replace(value).is_some());
        }
        let values = values.map(Option::unwrap_or_default);
        let date = parts.headers.get("x-amz-date").map(|value| (value, Source::AmzDate));
        let date = date.or_else(|| Some((parts.headers.get(DATE)?, Source::Date)));

        let mut message = String::new();
        for (name, _) in IN_HEADER.iter().zip(values).filter(|(_, value)| value.is_empty()) {
            message += &format!("Authorization header requires '{name}' parameter. ");
        }
        if date.is_none() {
            message += "Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. ";
        }
        if has_extra && message.is_empty() {
            message += "Authorization header has an unknown or repeated parameter. ";
        }
        let Some((time, source)) = date.filter(|_| message.is_empty()) else {
            return Err(incomplete(format!("{message}Authorization={}", echo(text))));
        };
        let [credential, signature, signed_headers] = values.map(Cow::Borrowed);
        let algorithm = algorithm.into();
        let time = String::from_utf8_lossy(time.as_bytes());
        Ok(Fields { algorithm, credential, signature, signed_headers, time, source, expires: None })
    }

    fn in_query(query: Query<'a>) -> Result<Fields<'a>, Exception> {
        let mut message = String::new();
        for (name, value) in IN_QUERY.iter().zip(&query).take(REQUIRED_IN_QUERY) {
            if value.as_deref().is_none_or(str::is_empty) {
                message += &format!("AWS query-string parameters must include '{name}'. ");
            }
        }
        if !message.is_empty() {
            return Err(incomplete(message + "Re-examine the query-string parameters."));
        }
        let [required @ .., expires, _] = query;
        let [algorithm, credential, signature, signed_headers, time] =
            required.map(Option::unwrap_or_default);
        let source = Source::Query;
        Ok(Fields { algorithm, credential, signature, signed_headers, time, source, expires })
    }
}

/// Escaping a name or reordering a repeated one leaves the signature valid, but could hide a
/// parameter such as the session token from code that searches the query. Both are refused.
fn query(parts: &Parts) -> Result<Query<'_>, Exception> {
    let mut values = Query::default();
    for (name, value) in form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()) {
        let Some(at) = IN_QUERY.iter().position(|known| *known == name) else { continue };
        if values[at].replace(value).is_some() || matches!(name, Cow::Owned(_)) {
            return Err(incomplete(format!(
                "The query-string parameter '{name}' is repeated or its name is escaped."
            )));
        }
    }
    Ok(values)
}
