//! Requests to the HTTP port and to the peer port, with any signature that a test wants.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper::http::request::Parts;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::Value;
use tokio::net::TcpStream;
use tristream_client::Credentials;
use tristream_client::domain::Timestamp;
use tristream_cluster_tests::clients::raw_http::{self, Answer};
use tristream_cluster_tests::clusters::processes::Cluster;
use tristream_proto::sigv4;

pub(super) const LIMIT: Duration = Duration::from_secs(30);

/// How a request is signed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Signer<'a> {
    Nobody,
    Key(&'a Credentials),
    /// Six minutes ago.
    Old(&'a Credentials),
    /// For another body. A native call signs no body, which TLS protects, so it is signed for
    /// another method.
    Changed(&'a Credentials),
    Bearer(&'a str),
    /// With a session token.
    Session(&'a Credentials, &'a str),
}

impl Signer<'_> {
    fn sign(self, head: &mut Parts, service: &str, body: Option<&[u8]>) {
        let now = Timestamp(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
        let mut payload = body.map_or(sigv4::NATIVE_PAYLOAD.to_owned(), sigv4::payload_hash);
        let uri = head.uri.clone();
        let (key, time) = match self {
            Signer::Nobody => return,
            Signer::Bearer(token) => {
                head.headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
                return;
            }
            Signer::Key(key) => (key, now),
            Signer::Session(key, token) => {
                head.headers.insert("x-amz-security-token", token.parse().unwrap());
                (key, now)
            }
            Signer::Old(key) => (key, now.before(Duration::from_secs(360))),
            Signer::Changed(key) => {
                match body {
                    Some(body) => payload = sigv4::payload_hash(&[body, b" "].concat()),
                    None => head.uri = format!("{uri}2").parse().unwrap(),
                }
                (key, now)
            }
        };
        sigv4::sign(head, &payload, key, ("us-east-1", service), time).unwrap();
        head.uri = uri;
    }
}

/// A request to the Kinesis port.
#[derive(Clone, Debug)]
pub(super) struct Http {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) service: &'static str,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

impl Http {
    pub(super) fn page(method: &'static str, path: &str, body: &str) -> Http {
        let path = path.to_owned();
        let body = body.to_owned();
        Http { method, path, service: sigv4::NATIVE_SERVICE, headers: vec![], body }
    }

    pub(super) fn aws(
        service: &'static str,
        content_type: &str,
        target: Option<String>,
        body: String,
    ) -> Http {
        let mut headers = vec![("content-type", content_type.to_owned())];
        headers.extend(target.map(|target| ("x-amz-target", target)));
        Http { method: "POST", path: "/".to_owned(), service, headers, body }
    }

    pub(super) fn rest(service: &'static str, method: &'static str, path: &str) -> Http {
        Http { service, ..Http::page(method, path, "{}") }
    }

    pub(super) fn kinesis(operation: &str, body: &Value) -> Http {
        let target = format!("Kinesis_20131202.{operation}");
        Http::aws("kinesis", "application/x-amz-json-1.1", Some(target), body.to_string())
    }

    pub(super) async fn send(&self, address: &str, signer: Signer<'_>) -> Result<Answer> {
        let mut request = hyper::Request::builder()
            .method(self.method)
            .uri(format!("http://{address}{}", self.path));
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let (mut head, ()) = request.body(())?.into_parts();
        signer.sign(&mut head, self.service, Some(self.body.as_bytes()));
        let headers =
            head.headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
        let headers: Vec<_> = headers.collect();
        raw_http::send(address, self.method, &self.path, &headers, self.body.as_bytes(), LIMIT)
            .await
    }
}

/// A Kinesis call to az-a: its JSON, or its error as `NAME: MESSAGE`.
pub(super) async fn kinesis(
    cluster: &Cluster,
    signer: Signer<'_>,
    operation: &str,
    body: Value,
) -> Result<Value, String> {
    let response =
        Http::kinesis(operation, &body).send(&cluster.addresses()[0], signer).await.unwrap();
    let json = response.json().unwrap_or_default();
    match response.status {
        200 => Ok(json),
        _ => Err(format!(
            "{}: {}",
            json["__type"].as_str().unwrap(),
            json["message"].as_str().unwrap_or("")
        )),
    }
}

type Frames = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

/// A connection to the peer port of az-a.
pub(super) struct Grpc {
    sender: http2::SendRequest<Frames>,
    address: String,
    pub(super) user_agent: &'static str,
}

impl Grpc {
    #[expect(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
    pub(super) async fn over_tls(cluster: &Cluster) -> Result<Grpc> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(cluster.data_dir().join("secrets/ca.pem"))?)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TcpStream::connect(cluster.peer("az-a")?).await?;
        stream.set_nodelay(true)?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        Grpc::over(cluster, connector.connect(sigv4::NATIVE_SERVER_NAME.try_into()?, stream).await?)
            .await
    }

    pub(super) async fn in_the_clear(cluster: &Cluster) -> Result<Grpc> {
        Grpc::over(cluster, TcpStream::connect(cluster.peer("az-a")?).await?).await
    }

    #[allow(clippy::disallowed_methods)]
    async fn over(cluster: &Cluster, stream: impl tristream_base::net::Duplex) -> Result<Grpc> {
        let (sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Grpc { sender, address: cluster.peer("az-a")?, user_agent: "test" })
    }

    /// Calls `SERVICE/METHOD` with each of these messages, and returns the first thing that the
    /// node says.
    pub(super) fn call(
        &self,
        method: &str,
        signer: Signer<'_>,
        messages: BoxStream<'static, Vec<u8>>,
    ) -> impl Future<Output = Result<String>> + use<> {
        let frame = |message: Vec<u8>| {
            let length = (message.len() as u32).to_be_bytes();
            Ok(Frame::data([&[0][..], &length, &message].concat().into()))
        };
        let request =
            hyper::Request::post(format!("http://{}/tristream.v1.{method}", self.address))
                .header("content-type", "application/grpc")
                .header("user-agent", self.user_agent);
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        signer.sign(&mut head, sigv4::NATIVE_SERVICE, None);
        let request =
            hyper::Request::from_parts(head, StreamBody::new(messages.map(frame).boxed()));
        let response = self.sender.clone().send_request(request);
        async move { tokio::time::timeout(2 * LIMIT, first_words(response)).await? }
    }
}

/// One message.
pub(super) fn once(message: Vec<u8>) -> BoxStream<'static, Vec<u8>> {
    stream::iter([message]).boxed()
}

/// `status CODE: MESSAGE`, or the bytes of the first message as text.
async fn first_words(
    response: impl Future<Output = hyper::Result<hyper::Response<Incoming>>>,
) -> Result<String> {
    let (head, mut body) = response.await?.into_parts();
    if let Some(status) = tonic::Status::from_header_map(&head.headers) {
        return Ok(format!("status {:?}: {}", status.code(), status.message()));
    }
    let frame = body.frame().await.context("an empty response")??;
    Ok(String::from_utf8_lossy(frame.data_ref().map_or(&[][..], |data| data)).into_owned())
}
