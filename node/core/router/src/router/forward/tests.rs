//! Tests which failures of a forwarded call prove that the request reached no handler, over sockets
//! in memory.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::future::pending;
use futures::{StreamExt, TryStreamExt};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::DuplexStream;
use tokio::sync::Notify;
use tokio::time::sleep;
use tristream_base::members::Members;
use tristream_base::net::{Listener, Net, Stream};

use super::*;

/// How the fake peer treats a connection.
#[derive(Clone, Copy)]
enum Peer {
    /// No connection.
    Refuses,
    /// No connection, and the refusal takes this long.
    RefusesAfter(Duration),
    /// A connection that never opens.
    Silent,
    /// A connection that is closed once a request has arrived.
    HangsUp,
    /// A connection that takes everything and answers nothing.
    Swallows,
    /// A connection on which not even the probe gets a response.
    Frozen,
    /// It serves the stream of puts, but not single puts. See `serve`.
    Streams,
}

impl Net for Peer {
    fn bind<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    #[allow(clippy::disallowed_methods)]
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let peer = *self;
        Box::pin(async move {
            match peer {
                Peer::Refuses => return Err(io::ErrorKind::ConnectionRefused.into()),
                Peer::RefusesAfter(delay) => {
                    sleep(delay).await;
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                Peer::Silent => std::future::pending::<()>().await,
                Peer::HangsUp | Peer::Swallows | Peer::Frozen | Peer::Streams => {}
            }
            let (ours, theirs) = tokio::io::duplex(1 << 20);
            tokio::spawn(serve(peer, theirs));
            Ok(Stream::new(ours))
        })
    }
}

/// Throttles a put after as many seconds as its group says, with that number as the reason. Group 0
/// breaks the stream.
async fn serve(peer: Peer, connection: DuplexStream) {
    async fn answer(sent: wire::ForwardedPut) -> Result<wire::ForwardedAnswer, Status> {
        let group = sent.put.expect("a put").group;
        sleep(Duration::from_secs(group)).await;
        let refusal = wire::Refusal {
            kind: Kind::Throttled.into(),
            message: group.to_string(),
            ..Default::default()
        };
        let answer = Some(wire::PutResponse { refusal: Some(refusal), ..Default::default() });
        (group > 0)
            .then_some(wire::ForwardedAnswer { id: sent.id, answer })
            .ok_or(Status::internal("broken"))
    }

    let hang_up = Arc::new(Notify::new());
    let hung_up = hang_up.clone();
    let service =
        hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let hang_up = hang_up.clone();
            async move {
                match (peer, request.uri().path().ends_with("/Probe")) {
                    (Peer::HangsUp, false) => {
                        hang_up.notify_one();
                        pending().await
                    }
                    (Peer::Swallows, false) | (Peer::Frozen, _) => pending().await,
                    _ => {}
                }

                let puts =
                    tower::service_fn(|puts: Request<tonic::Streaming<wire::ForwardedPut>>| {
                        let answers =
                            puts.into_inner().skip(1).map_ok(answer).try_buffer_unordered(8);
                        std::future::ready(Ok::<_, Status>(Response::new(answers)))
                    });
                let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
                let probe = tower::service_fn(|_: Request<wire::ProbeRequest>| {
                    let cluster = "test".to_owned();
                    let az = "az-2".to_owned();
                    let identity =
                        wire::ProbeResponse { cluster, az, node: 2, ..Default::default() };
                    std::future::ready(Ok::<_, Status>(Response::new(identity)))
                });

                if request.uri().path().ends_with("/Probe") {
                    let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
                    return Ok(grpc.unary(probe, request).await);
                }
                io::Result::Ok(if request.uri().path().ends_with("/ForwardPuts") {
                    grpc.streaming(puts, request).await
                } else {
                    Status::unimplemented("a call").into_http()
                })
            }
        });

    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::select! {
        _ = server.serve_connection(TokioIo::new(connection), service) => {}
        () = hung_up.notified() => {}
    }
}

fn forward(peer: Peer) -> Forward {
    let member = |id: u64| Member {
        node: NodeId(id),
        name: format!("az-{id}"),
        az: format!("az-{id}"),
        peer: format!("node-{id}:1"),
        kinesis: format!("node-{id}:2"),
    };
    let members = Members {
        cluster: "test".to_owned(),
        me: NodeId(1),
        members: vec![member(1), member(2)],
        ..Members::default()
    };
    let net: Arc<dyn Net> = Arc::new(peer);
    let peers = Peers::new(&net, &members).expect("addresses are legal");
    Forward::new(peers, Tasks::new())
}

async fn put(peer: Peer, left: Duration) -> Result<PutAnswer, AttemptError> {
    forward(peer).put(NodeId(2), wire::PutRequest::default(), left).await
}

const LONG: Duration = Duration::from_secs(30);
const SHORT: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn without_a_connection_nothing_happened() {
    let miss = put(Peer::Refuses, LONG).await;
    assert!(matches!(miss, Err(AttemptError::Retry { .. })), "{miss:?}");
    let miss = put(Peer::Silent, LONG).await;
    assert!(matches!(miss, Err(AttemptError::Retry { .. })), "the connect timeout: {miss:?}");
    let miss = put(Peer::Frozen, LONG).await;
    assert!(matches!(miss, Err(AttemptError::Retry { .. })), "the probe's timeout: {miss:?}");
    let miss = forward(Peer::Swallows).put(NodeId(9), wire::PutRequest::default(), LONG).await;
    assert!(matches!(miss, Err(AttemptError::Retry { .. })), "no such node: {miss:?}");
}

#[tokio::test(start_paused = true)]
async fn a_put_just_before_its_deadline_still_learns_that_it_was_refused() {
    let refused = Err(AttemptError::retry("az-2 does not respond (connection refused)"));
    let times = || (1..200).step_by(11).map(Duration::from_millis);
    for delay in times() {
        for left in times() {
            let answer = put(Peer::RefusesAfter(delay), left).await;
            assert_eq!(answer, refused, "refused after {delay:?}, with {left:?} left");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn once_a_byte_may_have_been_sent_the_outcome_is_unknown() {
    for (peer, left) in [(Peer::HangsUp, LONG), (Peer::Swallows, SHORT)] {
        let miss = put(peer, left).await;
        assert!(matches!(miss, Err(AttemptError::Final(Error::Unknown(_)))), "{miss:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn puts_share_a_stream_and_go_as_calls_while_there_is_none() {
    let forward = forward(Peer::Streams);
    let put =
        |group| forward.put(NodeId(2), wire::PutRequest { group, ..Default::default() }, LONG);
    let answer = |group: &str| Err(AttemptError::Final(Error::Throttled(group.to_owned())));
    let unknown = || {
        Err(AttemptError::Final(Error::Unknown(
            "az-2 does not respond (timed out, or the connection broke)".to_owned(),
        )))
    };
    for _ in 0..2 {
        assert_eq!(put(1).await, Err(AttemptError::retry("az-2: a call")));
        sleep(SHORT).await;
        assert_eq!(tokio::join!(put(99), put(3), put(1)), (unknown(), answer("3"), answer("1")));
        let broken = timeout(SHORT, async { tokio::join!(put(3), put(0)) }).await;
        assert_eq!(broken, Ok((unknown(), unknown())), "either may have been stored");
        sleep(LONG).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_changes_nothing_may_always_be_asked_again() {
    for (peer, left) in [(Peer::Refuses, LONG), (Peer::HangsUp, LONG), (Peer::Swallows, SHORT)] {
        let miss = forward(peer).read_barrier(NodeId(2), GroupId(1), left).await;
        assert!(matches!(miss, Err(AttemptError::Retry { .. })), "{miss:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_answer_is_named() {
    for (peer, why) in [
        (Peer::Refuses, "az-2 does not respond (connection refused)"),
        (Peer::Swallows, "az-2 does not respond (timed out)"),
    ] {
        let miss = forward(peer).read_barrier(NodeId(2), GroupId(1), SHORT).await;
        assert_eq!(miss, Err(AttemptError::retry(why)));
    }
    assert_eq!(describe_failure("az-2", &Status::unavailable("starting")), "az-2: starting");
}

#[test]
fn only_an_unimplemented_method_proves_that_an_answering_peer_did_nothing() {
    assert!(never_handled(&Status::unimplemented("no such service")));
    for status in [Status::unavailable("?"), Status::cancelled("?"), Status::deadline_exceeded("?")]
    {
        assert!(!never_handled(&status), "{status:?}");
    }
    let reset = Status::from_error(Box::new(io::Error::from(io::ErrorKind::ConnectionReset)));
    assert!(!never_handled(&reset));
}

#[test]
fn refusals_are_followed_told_or_unknown() {
    let miss = |kind: i32| {
        let refusal = wire::Refusal { kind, leader: 3, ..Default::default() };
        refused(Some(refusal)).expect_err("a refusal")
    };
    let not_leader = miss(Kind::NotLeader as i32);
    assert!(matches!(not_leader, AttemptError::Retry { leader: Some(NodeId(3)), .. }));
    for kind in [Kind::Unavailable, Kind::StaleMap, Kind::StreamNotFound] {
        assert!(matches!(miss(kind as i32), AttemptError::Retry { leader: None, .. }), "{kind:?}");
    }
    assert!(matches!(miss(Kind::Throttled as i32), AttemptError::Final(Error::Throttled(_))));
    assert!(matches!(miss(Kind::Invalid as i32), AttemptError::Final(Error::Invalid(_))));
    for kind in [Kind::Unknown as i32, Kind::Unspecified as i32, 77] {
        assert!(matches!(miss(kind), AttemptError::Final(Error::Unknown(_))), "{kind}");
    }
}

#[test]
fn a_put_that_another_map_refused_waits_for_a_newer_one() {
    let moved_to = |map_version| {
        let kind = Kind::StaleMap as i32;
        moved(&wire::Refusal { kind, map_version, ..Default::default() }, MapVersion(7))
    };
    assert_eq!(moved_to(9), PutAnswer::Moved(MapVersion(9)));
    for no_newer in [0, 6, 7] {
        assert_eq!(moved_to(no_newer), PutAnswer::Moved(MapVersion(8)), "not in circles");
    }
}

#[test]
fn the_leader_gets_a_little_less_time_than_we_have() {
    assert_eq!(leader_deadline_ms(Duration::from_secs(5)), 4_950);
    assert_eq!(leader_deadline_ms(Duration::from_millis(40)), 30);
    assert_eq!(leader_deadline_ms(Duration::ZERO), 1);
}
