//! One walk over a tree of values, for every encoding.
//!
//! A large output need not be built as a tree: an [`Output`] writes itself. It is compiled once for
//! each encoding, so it costs one dynamic call, however many values it has.

use std::fmt::Debug;
use std::sync::Arc;

use tristream_proto::domain::Timestamp;

use crate::{Members, Value, cbor, json, xml};

/// Writes values one after another, in one encoding.
pub trait Write: Sized {
    /// Writes a null.
    fn null(&mut self);
    /// Writes a boolean.
    fn boolean(&mut self, yes: bool);
    /// Writes an integer.
    fn integer(&mut self, number: i64);
    /// Writes a floating-point number.
    fn float(&mut self, number: f64);
    /// Writes a string.
    fn text(&mut self, text: &str);
    /// Writes a blob.
    fn blob(&mut self, bytes: &[u8]);
    /// Writes a timestamp.
    fn time(&mut self, time: Timestamp);
    /// Begins a list. Each item follows a call of `item`.
    fn begin_list(&mut self, length: usize);
    /// Begins the item with this index.
    fn item(&mut self, at: usize);
    /// Ends a list.
    fn end_list(&mut self);
    /// Begins a structure or map. Each value follows a call of `name`.
    fn begin_members(&mut self, length: usize);
    /// Begins the member with this index.
    fn name(&mut self, at: usize, name: &str);
    /// Ends a structure or map.
    fn end_members(&mut self);

    /// Announces about so many further bytes, so that a long output is not copied while it grows.
    fn reserve(&mut self, _bytes: usize) {}

    /// Writes a string that needs no escaping in any encoding, such as a number.
    fn plain_text(&mut self, text: &str) {
        self.text(text);
    }

    /// Begins a member whose name needs no escaping.
    fn plain_name(&mut self, at: usize, name: &'static str) {
        self.name(at, name);
    }

    /// Writes a list, each item by `write`.
    fn list<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.begin_list(items.len());
        for (at, item) in items.iter().enumerate() {
            self.item(at);
            write(self, item);
        }
        self.end_list();
    }
}

/// A value that writes itself.
pub trait Output: Debug + Send + Sync + 'static {
    /// Writes exactly one value.
    fn write(&self, out: &mut impl Write);
}

/// An [`Output`] within a tree of values.
#[derive(Clone, Debug)]
pub struct Direct(Arc<dyn AnyOutput>);

impl Value {
    /// A value that is written without a tree.
    pub fn direct(output: impl Output) -> Value {
        Value::Direct(Direct(Arc::new(output)))
    }
}

/// One of the writers.
pub(crate) enum AnyWriter<'a> {
    Json(&'a mut json::Writer),
    Cbor(&'a mut cbor::Writer),
    Xml(&'a mut xml::Writer),
}

/// A writer that can be passed to a `dyn AnyOutput`.
pub(crate) trait Encoder: Write {
    fn as_any(&mut self) -> AnyWriter<'_>;
}

trait AnyOutput: Debug + Send + Sync {
    fn write_any(&self, out: AnyWriter<'_>);
}

impl<T: Output> AnyOutput for T {
    fn write_any(&self, out: AnyWriter<'_>) {
        match out {
            AnyWriter::Json(out) => self.write(out),
            AnyWriter::Cbor(out) => self.write(out),
            AnyWriter::Xml(out) => self.write(out),
        }
    }
}

/// The writer, after it has written a structure.
pub(crate) fn written<W: Encoder>(mut out: W, members: &Members) -> W {
    write_members(&mut out, members);
    out
}

fn write_members(out: &mut impl Encoder, members: &Members) {
    out.begin_members(members.iter().len());
    for (at, (name, value)) in members.iter().enumerate() {
        out.name(at, name);
        write(out, value);
    }
    out.end_members();
}

fn write(out: &mut impl Encoder, value: &Value) {
    match value {
        Value::Null => out.null(),
        Value::Bool(yes) => out.boolean(*yes),
        Value::Integer(number) => out.integer(*number),
        Value::Float(number) => out.float(*number),
        Value::Text(text) | Value::Untyped(text) => out.text(text),
        Value::Blob(bytes) => out.blob(bytes),
        Value::Time(time) => out.time(*time),
        Value::List(items) => out.list(items, write),
        Value::Members(members) => write_members(out, members),
        Value::Direct(Direct(output)) => output.write_any(out.as_any()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocol;

    #[derive(Debug)]
    struct Numbers(Vec<i64>);

    impl Output for Numbers {
        fn write(&self, out: &mut impl Write) {
            out.list(&self.0, |out, number| out.integer(*number));
        }
    }

    #[test]
    fn a_direct_output_is_written_like_its_tree() {
        let around = |value: Value| Members::new().with("A", value).with("B", true);
        let direct = around(Value::direct(Numbers(vec![1, 2])));
        let tree = around(vec![Value::Integer(1), Value::Integer(2)].into());
        for protocol in [Protocol::Json10, Protocol::Cbor11, Protocol::Query] {
            assert_eq!(protocol.encode(&direct), protocol.encode(&tree), "{protocol:?}");
        }
    }
}
