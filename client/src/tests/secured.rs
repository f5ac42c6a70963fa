//! Tests a client with an `Access` against the fake cluster, behind a custom connector that
//! terminates TLS.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio_rustls::TlsAcceptor;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Endpoint, Server};
use tonic::{Code, Status};
use tower::ServiceExt;
use tristream_proto::domain::{Effect, PartitionKey, Record, StreamName};
use tristream_proto::sigv4::{self, NATIVE_PAYLOAD, NATIVE_SERVICE, Scope, SigningKey};
use tristream_proto::wire::refusal::Kind;
use tristream_security::authority::{self, NodeTls};
use tristream_security::{Secret, Secrets};

use super::fake::{Fake, options, refusal};
use crate::{Access, Client, Connection, Connector, Credentials, Error, Options, Start};

/// The TLS and the signature check of the nodes.
#[derive(Clone, Default)]
struct Gate {
    /// The methods that were called.
    calls: Arc<Mutex<Vec<String>>>,
    /// Each call of the method takes the last of these codes.
    refusals: Arc<Mutex<(&'static str, Vec<Code>)>>,
}

impl Gate {
    #[allow(clippy::disallowed_methods)]
    fn client(&self, fake: &Fake, access: Access, options: Options) -> Client {
        let gate = self.clone();
        let connector = Connector::new(move |address: String| {
            let gate = gate.clone();
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                let tls = TlsAcceptor::from(NodeTls::new(&secrets(1), "a").unwrap().server);
                let mut encrypted = tls.accept(theirs).await?;
                let (mut near, far) = tokio::io::duplex(1 << 16);
                let node =
                    Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
                let service = tower::service_fn(move |request: Request<Body>| {
                    let (parts, body) = request.into_parts();
                    let node = node.clone();
                    let refusal = gate.judge(&parts);
                    async move {
                        Ok::<Response<Body>, Infallible>(match refusal {
                            Some(code) => Status::new(code, "no").into_http(),
                            None => node.oneshot(Request::from_parts(parts, body)).await.unwrap(),
                        })
                    }
                });
                let incoming = stream::iter([io::Result::Ok(far)]).chain(stream::pending());
                tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
                tokio::io::copy_bidirectional(&mut encrypted, &mut near).await
            });
            async { Ok(Box::new(ours) as Connection) }
        });
        let options = Options { connector: Some(connector), ..options };
        Client::connect_secure([fake.address(1)], options, access).unwrap()
    }

    fn judge(&self, parts: &Parts) -> Option<Code> {
        let method = parts.uri.path().rsplit('/').next().unwrap();
        self.calls.lock().push(method.to_owned());
        let header = |name| parts.headers[name].to_str().unwrap();
        let time = header("x-amz-date");
        let scope = Scope { date: &time[..8], region: "native", service: NATIVE_SERVICE };
        let request =
            sigv4::canonical_request(parts, "content-type;host;x-amz-date", NATIVE_PAYLOAD);
        let key = SigningKey::new(&root(1).secret_access_key, scope);
        let signature = hex::encode(key.sign(&sigv4::string_to_sign(time, scope, &request)));
        if !header("authorization").ends_with(&signature) {
            return Some(Code::Unauthenticated);
        }
        let mut refusals = self.refusals.lock();
        if refusals.0 == method { refusals.1.pop() } else { None }
    }

    fn count(&self, method: &str) -> usize {
        self.calls.lock().iter().filter(|called| *called == method).count()
    }
}

fn secrets(seed: u8) -> Secrets {
    Secret::new([seed; 32]).into()
}

fn root(seed: u8) -> Credentials {
    secrets(seed).newest().root_key()
}

/// The cluster has the secret 1.
fn access(authority: u8, key: u8) -> Access {
    Access::new(&authority::pem(&secrets(authority)).unwrap(), root(key)).unwrap()
}

fn orders() -> StreamName {
    "orders".parse().unwrap()
}

fn record() -> Record {
    let partition_key = PartitionKey::new("k").unwrap();
    Record { partition_key, explicit_hash_key: None, origin: None, data: "d".into() }
}

#[track_caller]
fn assert_denied(error: Option<Error>) {
    let error = error.expect("an error");
    assert!(error.is_denied(), "{error}");
    assert!(error.effect() == Effect::None, "{error}");
    assert!(error.to_string().starts_with("access denied: "), "{error}");
}

#[tokio::test]
async fn signed_calls_work_without_the_cluster_status_and_outlast_a_lagging_node() {
    let fake = Fake::start(1).await;
    let gate = Gate::default();
    fake.state.lock().live = true;
    *gate.refusals.lock() = ("Probe", vec![Code::Unavailable; 3]);
    let client = gate.client(&fake, access(1, 1), options());
    client.put(&orders(), record()).await.unwrap();
    let mut consumer = client.consumer(&orders(), Start::TrimHorizon).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap().records.len(), 1);
    assert_eq!(gate.count("ClusterStatus"), 0);
}

#[tokio::test]
async fn a_refused_key_ends_the_call_at_the_probe() {
    let fake = Fake::start(1).await;
    let gate = Gate::default();
    assert_denied(gate.client(&fake, access(1, 2), options()).put(&orders(), record()).await.err());
    assert_eq!(*gate.calls.lock(), ["Probe"]);
}

#[tokio::test]
async fn a_denied_call_is_not_repeated() {
    let fake = Fake::start(1).await;
    let gate = Gate::default();
    let client = gate.client(&fake, access(1, 1), options());
    let deny = |method| *gate.refusals.lock() = (method, vec![Code::PermissionDenied]);

    fake.state.lock().puts.push_back(refusal(Kind::Denied));
    assert_denied(client.put(&orders(), record()).await.err());
    deny("Put");
    for outcome in client.put_batch(&orders(), vec![record(); 4]).await {
        assert_denied(outcome.err());
    }
    deny("Subscribe");
    let mut consumer = client.consumer(&orders(), Start::TrimHorizon).await.unwrap();
    assert_denied(consumer.next().await.unwrap().err());
    deny("Join");
    assert_denied(client.group(&orders(), "mail").await.err());
    deny("ListAccess");
    assert_denied(client.list_access().await.err());
    assert_eq!(["Put", "Subscribe", "Join", "ListAccess"].map(|it| gate.count(it)), [2, 1, 1, 1]);
}

#[tokio::test]
async fn nothing_is_sent_to_another_cluster_or_in_the_clear() {
    let fake = Fake::start(1).await;
    let gate = Gate::default();
    let short = || Options { deadline: Duration::from_secs(1), ..options() };
    let foreign = gate.client(&fake, access(2, 1), short());
    let clear = Client::connect_secure([fake.address(1)], short(), access(1, 1)).unwrap();
    for (client, why) in [(foreign, "another cluster"), (clear, "TLS")] {
        let error = client.describe_stream(&orders()).await.unwrap_err();
        assert!(error.is_unreachable(), "{error}");
        assert!(error.to_string().contains(why), "{error}");
    }
    assert_eq!((gate.calls.lock().len(), fake.state.lock().described), (0, 0));
    let open = fake.client(&[1], options());
    assert!(matches!(open.set_secrets(String::new()).await, Err(Error::Invalid(_))));
    assert!(Access::new("no certificate", root(1)).is_err());

    let trusting = gate.client(&fake, Access::unverified(root(1)).unwrap(), options());
    trusting.describe_stream(&orders()).await.unwrap();
}
