//! A subscription over HTTP/1.1, read by hand: the messages of SubscribeToShard as they come.
//!
//! The decoder of the AWS SDK judges their form. Must not subscribe again by itself.

use std::io;

use anyhow::{Context, bail};
use aws_smithy_eventstream::frame::read_message_from;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// No head of an answer is longer.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// An answer that goes on.
pub struct EventStream<C> {
    connection: C,
    /// Bytes of the connection that are not read yet, and of messages that are not whole yet.
    raw: Vec<u8>,
    body: Vec<u8>,
    ended: bool,
}

/// A message: an event, or the exception that ends the stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// Whether it is an exception.
    pub is_exception: bool,
    /// The event or exception.
    pub name: String,
    /// Its members.
    pub payload: Value,
}

/// How a node answers a subscription.
pub enum Answer<C> {
    /// It serves.
    Begun(EventStream<C>),
    /// It refuses: the status and the body, as far as it came with the head.
    Refused(u16, String),
}

/// Subscribes over a connection of its own.
pub async fn subscribe<C: AsyncRead + AsyncWrite + Unpin>(
    mut connection: C,
    host: &str,
    input: &Value,
) -> anyhow::Result<Answer<C>> {
    let request = crate::kinesis_request(host, "SubscribeToShard", &[], &input.to_string());
    connection.write_all(request.as_bytes()).await?;
    let mut stream = EventStream { connection, raw: vec![], body: vec![], ended: false };
    let head = loop {
        if let Some((head, rest)) = crate::split_head(&stream.raw)? {
            stream.raw = rest.to_vec();
            break head;
        }
        anyhow::ensure!(stream.raw.len() <= HEAD_BYTES_MAX, "an endless head");
        stream.fill().await?;
    };
    if head.status != 200 {
        if stream.raw.is_empty() {
            stream.fill().await?;
        }
        return Ok(Answer::Refused(head.status, String::from_utf8_lossy(&stream.raw).into_owned()));
    }
    let form = ["transfer-encoding", "content-type"].map(|name| head.header(name));
    let expected = ["chunked", "application/vnd.amazon.eventstream"].map(Some);
    anyhow::ensure!(form == expected, "not an event stream: {head:?}");
    match stream.next().await?.context("no message")? {
        Message { name, .. } if name == "initial-response" => Ok(Answer::Begun(stream)),
        other => bail!("begins with {other:?}"),
    }
}

impl<C: AsyncRead + Unpin> EventStream<C> {
    /// The next message; none at a clean end. Dropping the future loses nothing.
    pub async fn next(&mut self) -> anyhow::Result<Option<Message>> {
        loop {
            if let Some(message) = self.whole_message()? {
                return Ok(Some(message));
            }
            if self.ended {
                anyhow::ensure!(self.body.is_empty(), "the stream ends within a message");
                return Ok(None);
            }
            if !self.take_chunk()? {
                self.fill().await?;
            }
        }
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        match self.connection.read_buf(&mut self.raw).await? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            _ => Ok(()),
        }
    }

    /// Moves a whole chunk to the body, if there is one.
    fn take_chunk(&mut self) -> anyhow::Result<bool> {
        let Some((data, rest)) = crate::split_chunk(&self.raw)? else { return Ok(false) };
        self.body.extend_from_slice(data);
        self.ended = data.is_empty();
        self.raw.drain(..self.raw.len() - rest.len());
        Ok(true)
    }

    fn whole_message(&mut self) -> anyhow::Result<Option<Message>> {
        let length = self.body.first_chunk::<4>().map(|four| u32::from_be_bytes(*four) as usize);
        let Some(length) = length.filter(|length| self.body.len() >= *length) else {
            return Ok(None);
        };
        let bytes: Vec<u8> = self.body.drain(..length).collect();
        let message = read_message_from(&bytes[..])?;
        let header = |name: &str| {
            let found = message.headers().iter().find(|header| header.name().as_str() == name);
            let text = found.and_then(|header| header.value().as_string().ok());
            text.map(|text| text.as_str().to_owned())
        };
        let is_exception = header(":message-type").as_deref() == Some("exception");
        let name = header(if is_exception { ":exception-type" } else { ":event-type" });
        let payload = serde_json::from_slice(message.payload())?;
        Ok(Some(Message { is_exception, name: name.context("a message without a type")?, payload }))
    }
}
