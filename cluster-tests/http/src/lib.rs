//! Sends one HTTP/1.1 request on a connection of its own, for what the SDK hides: headers, admin
//! pages, refusals.
//!
//! Must not become a client: no redirects, no TLS, no keep-alive.

pub mod event_stream;

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use httparse::Status::Complete;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// No answer of a test is longer.
const ANSWER_BYTES_MAX: u64 = 64 << 20;
const HEADERS_MAX: usize = 64;

/// An answer.
#[derive(Clone, Debug)]
pub struct Answer {
    /// HTTP status code.
    pub status: u16,
    /// Names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body, without its transfer encoding.
    pub body: Vec<u8>,
}

impl Answer {
    /// The value of the first header of this name (lower case).
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The body as JSON.
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_slice(&self.body)
            .with_context(|| format!("no JSON: {}", String::from_utf8_lossy(&self.body)))
    }
}

/// `GET path` at `address` (host:port).
pub async fn get(address: &str, path: &str, limit: Duration) -> anyhow::Result<Answer> {
    send(address, "GET", path, &[], b"", limit).await
}

/// One Kinesis operation, unsigned, with a JSON body.
pub async fn kinesis(
    address: &str,
    operation: &str,
    body: &Value,
    limit: Duration,
) -> anyhow::Result<Answer> {
    let target = target(operation);
    send(address, "POST", "/", &kinesis_headers(&target), &serde_json::to_vec(body)?, limit).await
}

/// The same over a connection that is already open; `invocation` is what an SDK sends with every
/// attempt of one call.
pub async fn kinesis_over(
    connection: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    operation: &str,
    body: &Value,
    invocation: Option<&str>,
) -> anyhow::Result<Answer> {
    let id = invocation.map(|id| ("amz-sdk-invocation-id", id));
    kinesis_with(connection, address, operation, body, id.as_slice()).await
}

/// The same with any further headers.
pub async fn kinesis_with(
    connection: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    operation: &str,
    body: &Value,
    extra: &[(&str, &str)],
) -> anyhow::Result<Answer> {
    let target = target(operation);
    let body = serde_json::to_vec(body)?;
    let headers = [&kinesis_headers(&target), extra].concat();
    parse(&exchange(connection, address, "POST", "/", &headers, &body).await?)
}

/// The same for one DynamoDB operation.
pub async fn dynamodb_over(
    connection: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    operation: &str,
    body: &Value,
    invocation: &str,
) -> anyhow::Result<Answer> {
    let target = format!("DynamoDB_20120810.{operation}");
    let body = serde_json::to_vec(body)?;
    let headers = [
        ("content-type", "application/x-amz-json-1.0"),
        ("x-amz-target", &target),
        ("amz-sdk-invocation-id", invocation),
    ];
    parse(&exchange(connection, address, "POST", "/", &headers, &body).await?)
}

/// The text of a Kinesis request, for a caller that manages the connection and reads the response
/// itself.
pub fn kinesis_request(host: &str, operation: &str, extra: &[(&str, &str)], body: &str) -> String {
    let target = target(operation);
    let length = body.len().to_string();
    let length = [("content-length", length.as_str())];
    head("POST", "/", host, &[&kinesis_headers(&target), extra, &length].concat()) + body
}

fn head(method: &str, path: &str, host: &str, headers: &[(&str, &str)]) -> String {
    let lines: String =
        headers.iter().flat_map(|&(name, value)| [name, ": ", value, "\r\n"]).collect();
    format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\n{lines}\r\n")
}

fn target(operation: &str) -> String {
    format!("Kinesis_20131202.{operation}")
}

fn kinesis_headers(target: &str) -> [(&str, &str); 2] {
    [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", target)]
}

/// Sends one request and reads the answer to its end, all within `limit`.
pub async fn send(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
    limit: Duration,
) -> anyhow::Result<Answer> {
    let exchange = async {
        let stream = TcpStream::connect(address).await?;
        exchange(stream, address, method, path, headers, body).await
    };
    let raw = tokio::time::timeout(limit, exchange)
        .await
        .with_context(|| format!("{method} {address}{path}: no answer in {limit:?}"))?
        .with_context(|| format!("{method} {address}{path}"))?;
    parse(&raw).with_context(|| format!("{method} {address}{path}"))
}

/// Sends one request with `address` as its host, and gives back every byte of the answer.
pub async fn exchange(
    mut connection: impl AsyncRead + AsyncWrite + Unpin,
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let length = body.len().to_string();
    let own = [("connection", "close"), ("content-length", length.as_str())];
    let request = head(method, path, address, &[&own, headers].concat());
    connection.write_all(request.as_bytes()).await?;
    connection.write_all(body).await?;
    let mut raw = Vec::new();
    connection.take(ANSWER_BYTES_MAX).read_to_end(&mut raw).await?;
    Ok(raw)
}

fn parse(raw: &[u8]) -> anyhow::Result<Answer> {
    let (mut answer, mut rest) = split_head(raw)?.context("the response ends within its head")?;
    if answer.header("transfer-encoding") == Some("chunked") {
        while let (data @ [_, ..], after) = split_chunk(rest)?.context("a chunk is incomplete")? {
            answer.body.extend_from_slice(data);
            rest = after;
        }
        return Ok(answer);
    }
    let length = answer.header("content-length").map_or(Ok(rest.len()), str::parse)?;
    ensure!(rest.len() == length, "the body has {} bytes instead of {length}", rest.len());
    Ok(Answer { body: rest.to_vec(), ..answer })
}

/// The head of a response and the bytes after it, once it is complete.
fn split_head(raw: &[u8]) -> anyhow::Result<Option<(Answer, &[u8])>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Complete(length) = head.parse(raw)? else { return Ok(None) };
    let headers = head.headers.iter();
    let headers =
        headers.map(|it| (it.name.to_lowercase(), String::from_utf8_lossy(it.value).into()));
    let status = head.code.context("no status code")?;
    Ok(Some((Answer { status, headers: headers.collect(), body: Vec::new() }, &raw[length..])))
}

/// The data of a chunk and the bytes after it, once it is complete. The last chunk is empty.
fn split_chunk(raw: &[u8]) -> anyhow::Result<Option<(&[u8], &[u8])>> {
    let size = httparse::parse_chunk_size(raw).map_err(|error| anyhow!("{error}"))?;
    let Complete((start, size)) = size else { return Ok(None) };
    let split = raw[start..].split_at_checked(size.try_into()?);
    Ok(split.and_then(|(data, rest)| Some((data, rest.get(2..)?))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_answer_is_read() {
        let answer = parse(b"HTTP/1.1 400 Bad\r\nX-A: b\r\nContent-Length: 2\r\n\r\n{}").unwrap();
        assert_eq!((answer.status, answer.header("x-a")), (400, Some("b")));
        assert_eq!(answer.json().unwrap(), serde_json::json!({}));
    }

    #[test]
    fn a_chunked_answer_is_joined() {
        let raw = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
        assert_eq!(parse(raw).unwrap().body, b"abcde");
    }

    #[test]
    fn a_short_body_is_an_error() {
        assert!(parse(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}").is_err());
        assert!(parse(b"HTTP/1.1 200 OK\r\n").is_err());
    }
}
