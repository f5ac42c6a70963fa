//! Decides what becomes of each record of a flow's files: it is converted and buffered, or
//! rejected.
//!
//! Invariant: a record that is neither buffered nor rejected is blank, or the flow has asked to
//! skip it. Nothing is counted for a record that will be offered again.

use std::borrow::Cow;

use prometheus_client::metrics::counter::Counter;
use tristream_proto::domain::limits::RECORD_BYTES_DEFAULT;

use crate::batch::{Buffer, DELIVERY_RECORD_BYTES_MAX};
use crate::config::{self, Destination, LINE_BYTES_MAX};
use crate::convert::{self, Fit, Mismatch};
use crate::metrics::{self, Metrics};
use crate::rejects::Rejects;
use crate::split::Form;
use crate::tail::Offer;

pub(super) struct Intake {
    pub(super) buffer: Buffer,
    pub(super) rejects: Rejects,
    pub(super) stream_limit: StreamLimit,
    pub(super) metrics: Metrics,
}

/// The most bytes in a record of the stream. It can change at any time, and matters only for a
/// record that exceeds the lowest limit that a stream can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamLimit {
    Unknown,
    /// A record waits for it.
    Wanted,
    Known(usize),
}

/// Why a record is not sent.
enum Refusal {
    Skip(Mismatch),
    Reject(String),
}

impl Intake {
    /// Returns `false` if the record must be offered again.
    pub(super) fn take(&mut self, settings: &config::Flow, offer: &Offer, now: u64) -> bool {
        if offer.record.form == Form::Continuation && settings.truncates {
            return true;
        }
        let (data, fit) = match converted(settings, offer, now) {
            Ok(converted) => converted,
            Err(refusal) => {
                self.refuse(refusal, offer, now);
                return true;
            }
        };

        let ending = settings.batch.ending.as_bytes();
        let bytes = data.len() + ending.len();
        let Some(limit) = self.limit_for(settings, bytes) else { return false };
        let is_long = bytes > limit;
        if is_long && !settings.truncates {
            let why = format!(
                "it has {bytes} bytes, and the {} accepts {limit} (see truncateLongLines or \
                 --truncate-long-lines)",
                settings.destination
            );
            self.refuse(Refusal::Reject(why), offer, now);
            return true;
        }

        let data =
            if is_long { settings.batch.truncated(&data, limit) } else { [&data, ending].concat() };
        if !self.buffer.push(&settings.batch, &data, offer.range.clone()) {
            return false;
        }
        if is_long {
            report(&self.metrics.truncated_records, offer, &format!("is cut to {limit} bytes"));
        }
        if let Some(fit) = fit {
            self.report_fit(fit, offer);
        }
        true
    }

    /// The limit that applies to a record of this size. `None` if the stream must be asked.
    fn limit_for(&mut self, settings: &config::Flow, bytes: usize) -> Option<usize> {
        match (&settings.destination, self.stream_limit) {
            (Destination::Delivery(_), _) => Some(DELIVERY_RECORD_BYTES_MAX),
            _ if bytes <= RECORD_BYTES_DEFAULT => Some(RECORD_BYTES_DEFAULT),
            (_, StreamLimit::Known(limit)) => Some(limit.min(settings.batch.data_bytes_max())),
            _ => {
                self.stream_limit = StreamLimit::Wanted;
                None
            }
        }
    }

    fn refuse(&mut self, refusal: Refusal, offer: &Offer, now: u64) {
        match refusal {
            Refusal::Skip(why) => {
                report(&self.metrics.skipped_records, offer, &format!("is skipped: {why}"));
            }
            Refusal::Reject(why) => {
                self.rejects.add(&offer.record.bytes, offer.path, offer.range.start, &why, now);
            }
        }
    }

    fn report_fit(&self, fit: Fit, offer: &Offer) {
        let metrics = &self.metrics;
        let (counter, what) = match fit {
            Fit::Padded => (&metrics.padded_rows, "has too few fields; the missing ones are null"),
            Fit::Cut => {
                (&metrics.cut_rows, "has more fields than names; the last ones are dropped")
            }
            Fit::Trimmed => (
                &metrics.trimmed_rows,
                "has spaces around a field, which are removed (see trimFields)",
            ),
            Fit::PartlyMatched => (
                &metrics.partly_matched_records,
                "matches the log format only in part; its field _line has all of it (see unmatchedFieldName)",
            ),
        };
        report(counter, offer, what);
    }
}

/// The data of a record after the flow's conversions.
fn converted<'a>(
    settings: &config::Flow,
    offer: &'a Offer,
    now: u64,
) -> Result<(Cow<'a, [u8]>, Option<Fit>), Refusal> {
    let reject = |why: &str| Refusal::Reject(why.to_owned());
    let bytes = &offer.record.bytes[..];
    match offer.record.form {
        Form::Garbled => return Err(reject("it is not valid UTF-16, unlike the rest of its file")),
        Form::Unclosed => {
            let lines = bytes.split(|byte| *byte == b'\n').count();
            let why = "a quote in it or before it is not closed properly";
            return Err(reject(&format!("{why}, and reaches over {lines} of the file's lines")));
        }
        Form::Continuation => return Err(reject("it continues the line of the previous reject")),
        Form::Beginning if !settings.truncates || !settings.steps.is_empty() => {
            let mebibytes = LINE_BYTES_MAX >> 20;
            return Err(reject(&format!("it is longer than {mebibytes} MiB")));
        }
        _ if settings.steps.is_empty() => return Ok((bytes.into(), None)),
        Form::Whole | Form::Beginning => {}
    }

    let text = str::from_utf8(bytes)
        .map_err(|_| reject("it is not UTF-8, which a conversion needs (see iconv)"))?;
    match convert::apply(&settings.steps, text, offer.header, now) {
        Ok((text, fit)) => Ok((text.into_bytes().into(), fit)),
        Err(why) if why == Mismatch::Blank || settings.skips_unmatched => Err(Refusal::Skip(why)),
        Err(why) => Err(reject(&why.to_string())),
    }
}

fn report(counter: &Counter, offer: &Offer, what: &str) {
    let what = format!("the record at byte {} {what}", offer.range.start);
    metrics::report(counter, offer.path, &what);
}
