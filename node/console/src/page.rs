//! The files of the page, which are part of the program.
//!
//! Invariant: they load nothing from elsewhere. Must not know how they are served.

macro_rules! files {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("../page/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "tokens.css",
    "frame.css",
    "views.css",
    "main.js",
    "api.js",
    "theme.js",
    "session.js",
    "token.js",
    "model.js",
    "words.js",
    "dom.js",
    "errors.js",
    "command.js",
    "sheet.js",
    "time.js",
    "condition.js",
    "lanes.js",
    "events.js",
    "hour.js",
    "cluster.js",
    "create.js",
    "confirmation.js",
    "deletion.js",
    "map.js",
    "stream.js",
    "search.js",
    "receipt.js",
    "records.js",
    "consumers.js",
    "queues.js",
    "links.js",
    "catalog.js",
    "injection.js",
    "faults.js",
    "logs.css",
    "logs.js",
    "logs/replica.js",
    "logs/history.js",
    "logs/story.js",
    "logs/watch.js",
    "logs/picture.js",
    "logs/controls.js",
    "logs/family.js",
    "logs/reshard.js",
    "logs/elections.js",
    "logs/headline.js",
    "logs/numbers.js",
    "logs/producer.js",
    "logs/zones.js",
    "logs/experiments.js",
    "logs/panels.js",
];

/// The text of the file at this path below `page/`.
pub fn file(path: &str) -> Option<&'static str> {
    FILES.iter().find(|(name, _)| *name == path).map(|(_, text)| *text)
}
