//! The files of the page, which are part of the program.
//!
//! Invariant: they are served as they are written, and load nothing from elsewhere. Must not know what they contain.

use http::StatusCode;

use crate::http::reply::{Answer, answer};

macro_rules! files {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "tokens.css",
    "frame.css",
    "views.css",
    "main.js",
    "api.js",
    "session.js",
    "model.js",
    "words.js",
    "dom.js",
    "command.js",
    "sheet.js",
    "time.js",
    "condition.js",
    "lanes.js",
    "events.js",
    "hour.js",
    "cluster.js",
    "empty.js",
    "map.js",
    "stream.js",
    "search.js",
    "receipt.js",
    "records.js",
    "consumers.js",
    "queues.js",
    "links.js",
    "faults.js",
];

/// The file at a path below `/console/`.
pub(super) fn get(path: &str) -> Option<Answer> {
    let path = if path.is_empty() { "index.html" } else { path };
    let (_, text) = FILES.iter().find(|(name, _)| *name == path)?;
    let kind = match path.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some(answer(StatusCode::OK, Some(kind), *text))
}
