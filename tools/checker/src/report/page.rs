//! Puts a proof, its styles and its scripts into one HTML file.
//!
//! Invariants: the file loads nothing; the proof is in it as JSON without any `<`, and scripts set
//! its strings as text. Must not know what the scripts draw.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::{Proof, picture};

/// How every page begins.
pub(super) const OPENING: &str = "<!doctype html>\n<!-- Tristream: the proof of one run -->\n";
const BODY: &str = include_str!("page/body.html");
pub(super) const STYLE: &str = include_str!("page/style.css");
/// One module, in which each part uses those before it.
const SCRIPT: &str = concat!(
    include_str!("page/elements.js"),
    include_str!("page/marks.js"),
    include_str!("page/cluster.js"),
    include_str!("page/producers.js"),
    include_str!("page/latency.js"),
    include_str!("page/costs.js"),
    include_str!("page/reasons.js"),
    include_str!("page/readers.js"),
    include_str!("page/figure.js"),
    include_str!("page/steering.js"),
    include_str!("page/verdicts.js"),
);

pub(super) fn html(proof: &Proof) -> anyhow::Result<String> {
    let json = serde_json::to_string(proof)?.replace('<', "\\u003c");
    let body = BODY.replace("{style}", STYLE).replace("{verdict}", &escaped(&proof.verdict));
    let body = body.replace("{logs}", &picture::of_details(proof));
    Ok(format!(
        "{OPENING}{body}<script type=\"application/json\" id=\"proof\">{json}</script>\n\
         <script type=\"module\">\n{SCRIPT}</script>\n"
    ))
}

/// Whether the file is the page of a proof.
pub fn is_page(path: &Path) -> bool {
    let mut opening = [0; OPENING.len()];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut opening));
    read.is_ok() && opening == OPENING.as_bytes()
}

/// As the text of an element, in HTML and in XML.
pub(super) fn escaped(text: &str) -> String {
    let text = text.replace(char::is_control, " ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
