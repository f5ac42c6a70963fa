//! Serves the files of the page.
//!
//! Invariant: they are served as they are written. Must not know what they do.

use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::StatusCode;
use tristream_console::page;

use crate::http::faults::hash;
use crate::http::reply::{Answer, answer};

/// The content security policy, which allows these files and the page's one inline script.
pub(super) fn policy() -> &'static str {
    static POLICY: LazyLock<String> = LazyLock::new(|| {
        let html = page::file("index.html").unwrap_or_default();
        let (_, rest) = html.split_once("<script>").unwrap_or_default();
        let (script, _) = rest.split_once("</script>").unwrap_or_default();
        // A browser hashes the script with these line endings, whichever the checkout had.
        let script = &script.replace("\r\n", "\n");
        format!(
            "default-src 'self'; script-src 'self' 'sha256-{}'; base-uri 'none'; form-action 'none'; \
             frame-ancestors 'none'; require-trusted-types-for 'script'",
            BASE64_STANDARD.encode(hash(script))
        )
    });
    &POLICY
}

/// The file at a path below `/console/`.
pub(super) fn get(path: &str) -> Option<Answer> {
    let path = if path.is_empty() { "index.html" } else { path };
    let text = page::file(path)?;
    let kind = match path.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some(answer(StatusCode::OK, Some(kind), text))
}
