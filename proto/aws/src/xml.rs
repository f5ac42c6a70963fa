//! The XML responses of the Query protocol.
//!
//! A member is an element with its name, and the items of a list are elements called `member`.
//! Invariant: the result is well-formed whatever the texts contain. Names are those of a service
//! model, and are not escaped.

use std::fmt::Write as _;

use base64::Engine;
use chrono::{DateTime, Utc};
use tristream_proto::domain::Timestamp;

use crate::write::{AnyWriter, Encoder, written};
use crate::{BASE64, Exception, Members, Write};

/// The document for an operation that succeeded.
pub(crate) fn success(
    namespace: Option<&str>,
    operation: &str,
    output: Option<&Members>,
    request_id: &str,
) -> Vec<u8> {
    let mut content = Members::new();
    if let Some(output) = output {
        content.push(format!("{operation}Result"), output.clone().into());
    }
    let content = content.with("ResponseMetadata", Members::new().with("RequestId", request_id));
    document(&format!("{operation}Response"), namespace, &content)
}

/// The document for a request that failed.
pub(crate) fn error(namespace: Option<&str>, exception: &Exception, request_id: &str) -> Vec<u8> {
    let error = Members::new()
        .with("Type", exception.fault())
        .with("Code", exception.query_code)
        .with_some("Message", exception.text());
    let content = Members::new().with("Error", error).with("RequestId", request_id);
    document("ErrorResponse", namespace, &content)
}

fn document(root: &str, namespace: Option<&str>, content: &Members) -> Vec<u8> {
    let namespace = namespace.map(|it| format!(" xmlns=\"{it}\"")).unwrap_or_default();
    let content = written(Writer::default(), content).into_string();
    format!("<{root}{namespace}>{content}</{root}>\n").into_bytes()
}

/// Writes XML to memory, which cannot fail.
#[derive(Default)]
pub(crate) struct Writer {
    out: String,
    /// For each list or structure that is being written, the name of its open element.
    open: Vec<Option<String>>,
}

impl Writer {
    /// All that was written.
    pub(crate) fn into_string(self) -> String {
        self.out
    }

    fn close(&mut self) {
        if let Some(name) = self.open.pop().flatten() {
            let _ = write!(self.out, "</{name}>");
        }
    }
}

impl Encoder for Writer {
    fn as_any(&mut self) -> AnyWriter<'_> {
        AnyWriter::Xml(self)
    }
}

impl Write for Writer {
    fn null(&mut self) {}

    fn boolean(&mut self, yes: bool) {
        let _ = write!(self.out, "{yes}");
    }

    fn integer(&mut self, number: i64) {
        let _ = write!(self.out, "{number}");
    }

    fn float(&mut self, number: f64) {
        self.out.push_str(&number.to_string().replace("inf", "Infinity"));
    }

    fn text(&mut self, text: &str) {
        for letter in text.chars() {
            match letter {
                '&' => self.out.push_str("&amp;"),
                '<' => self.out.push_str("&lt;"),
                '>' => self.out.push_str("&gt;"),
                // A parser would turn it into a line feed.
                '\r' => self.out.push_str("&#xD;"),
                '\t' | '\n' => self.out.push(letter),
                // XML 1.0 has no way to write these.
                '\0'..' ' | '\u{fffe}' | '\u{ffff}' => {}
                _ => self.out.push(letter),
            }
        }
    }

    fn blob(&mut self, bytes: &[u8]) {
        BASE64.encode_string(bytes, &mut self.out);
    }

    fn time(&mut self, time: Timestamp) {
        let time = i64::try_from(time.0).ok().and_then(DateTime::from_timestamp_millis);
        let time = time.unwrap_or(DateTime::<Utc>::MAX_UTC);
        let _ = write!(self.out, "{}", time.format("%Y-%m-%dT%H:%M:%S%.3fZ"));
    }

    fn begin_list(&mut self, _length: usize) {
        self.open.push(None);
    }

    fn item(&mut self, at: usize) {
        self.name(at, "member");
    }

    fn end_list(&mut self) {
        self.close();
    }

    fn begin_members(&mut self, _length: usize) {
        self.open.push(None);
    }

    fn name(&mut self, _at: usize, name: &str) {
        self.close();
        let _ = write!(self.out, "<{name}>");
        self.open.push(Some(name.to_owned()));
    }

    fn end_members(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::{Value, testing};

    #[test]
    fn an_output_is_wrapped_in_its_result() {
        let items = vec![Members::new().with("On", true).into(), Value::Float(f64::NEG_INFINITY)];
        let output = Members::new()
            .with("Items", items)
            .with("None", Vec::new())
            .with("At", Timestamp(1_506_440_188_049))
            .with("Data", Bytes::from_static(b"hello"))
            .with("Count", 7_u32);
        assert_eq!(
            String::from_utf8(success(None, "Get", Some(&output), "id")).unwrap(),
            "<GetResponse><GetResult><Items><member><On>true</On></member><member>-Infinity</member></Items>\
             <None></None><At>2017-09-26T15:36:28.049Z</At><Data>aGVsbG8=</Data><Count>7</Count></GetResult>\
             <ResponseMetadata><RequestId>id</RequestId></ResponseMetadata></GetResponse>\n"
        );
    }

    proptest! {
        #![proptest_config(testing::seeded())]

        #[test]
        fn any_text_is_escaped(start in "[<>&;a\r\n\u{b}\u{ffff}]{0,6}", end in testing::text()) {
            let text = start + &end;
            let mut out = Writer::default();
            out.text(&text);
            let escaped = out.into_string();
            prop_assert!(!escaped.contains(['<', '>', '\r']));
            let entities = [("&lt;", "<"), ("&gt;", ">"), ("&#xD;", "\r"), ("&amp;", "&")];
            let read = entities.iter().fold(escaped, |it, (entity, plain)| it.replace(entity, plain));
            // The production `Char` of XML 1.0.
            let is_legal = |it: &char| matches!(*it as u32, 9 | 10 | 13 | 0x20..=0xfffd | 0x1_0000..);
            prop_assert_eq!(read, String::from_iter(text.chars().filter(is_legal)));
        }
    }
}
