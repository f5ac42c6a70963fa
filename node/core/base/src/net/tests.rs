//! Channels to a peer whose name is slow to resolve or leads to the wrong node, on paused time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, ready};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use super::*;
use crate::members::{Member, Members};
use crate::tasks::{Kind, Tasks};

const NAME: &str = "node-b:5567";
const PEER: NodeId = NodeId(2);
const SLOW: Duration = Duration::from_secs(5);

/// The channels of az-a, on a network where `NAME` does not resolve yet.
fn peers() -> (Arc<MemoryNet>, Peers) {
    let member = |node, az: &str, peer: &str| Member {
        node,
        name: az.to_owned(),
        az: az.to_owned(),
        peer: peer.to_owned(),
        kinesis: String::new(),
    };
    let members = vec![member(NodeId(1), "az-a", "node-a:5567"), member(PEER, "az-b", NAME)];
    let members =
        Members { cluster: "ours".to_owned(), me: NodeId(1), members, ..Members::default() };
    let net = Arc::new(MemoryNet::default());
    let peers = Peers::new(&(net.clone() as Arc<dyn Net>), &members).unwrap();
    (net, peers)
}

/// Starts a node that serves whoever reaches it, so that only the caller can notice a mistake.
async fn start(net: &MemoryNet, address: &str, cluster: &str, az: &str) {
    let cluster = cluster.to_owned();
    let az = az.to_owned();
    let identity = wire::ProbeResponse { cluster, az, node: PEER.0, ..Default::default() };
    let service = hyper::service::service_fn(move |request| {
        let identity = identity.clone();
        let probe = tower::service_fn(move |_: tonic::Request<wire::ProbeRequest>| {
            ready(Ok::<_, Status>(Response::new(identity.clone())))
        });
        let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
        async move { io::Result::Ok(grpc.unary(probe, request).await) }
    });
    let listener = net.bind(address).await.unwrap();
    let tasks = Tasks::new();
    tasks.clone().spawn(Kind::Helper, async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let serve = server.serve_connection(TokioIo::new(stream), service.clone());
            tasks.spawn(Kind::Helper, async { drop(serve.await) });
        }
    });
}

/// The node that a call on `channel` reaches, or why it reaches none.
async fn reached(channel: Channel) -> Result<String, String> {
    let response = PeerClient::new(channel).probe(wire::ProbeRequest::default()).await;
    let node = response.map_err(|status| status.message().to_owned())?.into_inner();
    Ok(format!("{} of {}", node.az, node.cluster))
}

/// Repeats a call for a minute, as the callers of a channel do.
async fn eventually<T, E>(call: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
    for _ in 0..600 {
        if let Ok(result) = call().await {
            return Ok(result);
        }
        sleep(Duration::from_millis(100)).await;
    }
    call().await
}

#[tokio::test(start_paused = true)]
async fn no_call_reaches_the_wrong_node_and_the_name_is_resolved_again() {
    for (cluster, az, why) in [
        ("ours", "az-c", "node-b:5567 leads to az-c instead"),
        ("theirs", "az-b", "node-b:5567 leads to az-b of another cluster, theirs"),
        ("", "az-b", "it has not joined a cluster yet"),
    ] {
        let (net, peers) = peers();
        start(&net, "old", cluster, az).await;
        start(&net, "new", "ours", "az-b").await;
        let lanes = [peers.control(PEER), peers.bulk(PEER), peers.requests(PEER)];
        for lane in lanes.into_iter().flatten() {
            net.point(NAME, &["old"]);
            assert_eq!(reached(lane.clone()).await, Err(why.to_owned()));
            net.point(NAME, &["new"]);
            assert_eq!(reached(lane).await.as_deref(), Ok("az-b of ours"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn of_several_addresses_the_one_of_the_right_node_is_used() {
    let (net, peers) = peers();
    start(&net, "old", "ours", "az-c").await;
    start(&net, "new", "ours", "az-b").await;
    net.point(NAME, &["closed", "old", "new"]);
    assert_eq!(reached(peers.control(PEER).unwrap()).await.as_deref(), Ok("az-b of ours"));
    assert!(!peers.refuses_connections(PEER).await);
}

#[tokio::test(start_paused = true)]
async fn a_slow_lookup_is_shared_and_outlives_the_attempts() {
    let (net, peers) = peers();
    start(&net, "b", "ours", "az-b").await;
    net.point(NAME, &["b"]);
    net.slow_down(SLOW);
    assert!(!peers.refuses_connections(PEER).await, "a slow lookup proves no death");
    let early = reached(peers.bulk(PEER).unwrap()).await;
    assert_eq!(early, Err("the lookup of node-b:5567 has not finished yet".to_owned()));
    let late = eventually(async || reached(peers.control(PEER).unwrap()).await).await;
    assert_eq!((late.as_deref(), net.lookups()), (Ok("az-b of ours"), 1));
}

#[tokio::test(start_paused = true)]
async fn neither_a_death_nor_a_return_waits_for_a_slow_lookup() {
    let (net, peers) = peers();
    start(&net, "b", "ours", "az-b").await;
    net.point(NAME, &["b"]);
    reached(peers.control(PEER).unwrap()).await.unwrap();
    net.forget(NAME);
    // The name server stops responding: lookups are slow, and then fail.
    net.slow_down(SLOW);
    net.close("b");
    assert!(peers.refuses_connections(PEER).await);
    start(&net, "b", "ours", "az-b").await;
    for lane in [peers.bulk(PEER), peers.requests(PEER)].into_iter().flatten() {
        assert_eq!(reached(lane).await.as_deref(), Ok("az-b of ours"));
        sleep(2 * SLOW).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_disappears_is_a_death_and_a_silent_address_is_not() {
    for lookup_time in [0, 100].map(Duration::from_millis) {
        let (net, peers) = peers();
        net.point(NAME, &[MemoryNet::SILENT]);
        net.slow_down(lookup_time);
        assert!(!peers.refuses_connections(PEER).await);
        net.forget(NAME);
        assert!(peers.refuses_connections(PEER).await, "{lookup_time:?}");
        assert_eq!(reached(peers.requests(PEER).unwrap()).await, Err("no such host".to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_that_ended_unobserved_does_not_hide_that_the_name_has_disappeared() {
    let (net, peers) = peers();
    start(&net, "b", "ours", "az-b").await;
    net.point(NAME, &["b"]);
    reached(peers.control(PEER).unwrap()).await.unwrap();
    net.slow_down(Duration::from_millis(100));
    net.point(NAME, &[MemoryNet::SILENT]);
    reached(peers.bulk(PEER).unwrap()).await.unwrap();
    sleep(SLOW).await;
    let lookups = net.lookups();
    peers.refuses_connections(PEER).await;
    assert_eq!(net.lookups(), lookups + 1);
}

#[tokio::test(start_paused = true)]
async fn callers_with_a_short_timeout_reach_a_known_name() {
    let net = Arc::new(MemoryNet::default());
    start(&net, "b", "ours", "az-b").await;
    net.point(NAME, &["b"]);
    net.slow_down(SLOW);
    let net = KnownNames::new(net, [NAME].into_iter());
    let connect = async || timeout(SLOW / 2, net.connect(NAME)).await?.map(drop);
    eventually(connect).await.expect("the first lookup ends");
    connect().await.expect("the next one is not waited for");
}

#[tokio::test(start_paused = true)]
async fn responses_to_cancelled_calls_leave_the_connection_open() {
    const RESET: u8 = 3;
    const GOAWAY: u8 = 7;

    let net = Arc::new(MemoryNet::default());
    let listener = net.bind("b").await.unwrap();
    net.point(NAME, &["b"]);
    let channel = channel(&(net as Arc<dyn Net>), NAME, 1 << 16).unwrap();

    // Every response crosses the cancellation of its call.
    let respond_late = async {
        let (mut stream, _) = listener.accept().await?;
        stream.read_exact(&mut [0; 24]).await?;
        stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await?;
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            stream.read_exact(&mut payload).await?;
            if head[3] == RESET && payload == [0, 0, 0, 8] {
                stream.write_all(&[&[0, 0, 1, 1, 5], &head[5..], &[0x88]].concat()).await?;
            } else if head[3] == GOAWAY {
                return io::Result::Ok(String::from_utf8_lossy(&payload).into_owned());
            }
        }
    };

    let cancel = async {
        for _ in 0..4 {
            let call = |_| timeout(Duration::from_millis(10), reached(channel.clone()));
            join_all((0..500).map(call)).await;
        }
        sleep(Duration::from_millis(10)).await;
    };

    tokio::select! {
        biased;
        closed = respond_late => panic!("the connection was closed: {closed:?}"),
        () = cancel => {}
    }
}

#[tokio::test(start_paused = true)]
async fn an_eviction_ends_a_blocked_write_although_nobody_reads() {
    let second = std::time::Duration::from_secs(1);
    let (here, _there) = tokio::io::duplex(1);
    let mut stream = super::Stream::new(here).until(Box::pin(tokio::time::sleep(second)));
    let write = tokio::io::AsyncWriteExt::write_all(&mut stream, b"record");
    let end = tokio::time::timeout(2 * second, write).await.expect("the write still waits");
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionAborted);
}

#[tokio::test]
async fn a_waived_reset_is_an_orderly_close_despite_unread_bytes() {
    let listener = TcpNet.bind("127.0.0.1:0").await.unwrap();
    let mut client = TcpNet.connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
    let mut accepted = listener.accept().await.unwrap().0;
    let reset = accepted.resettable();

    reset.waive();
    client.write_all(b"ab").await.unwrap();
    accepted.read_u8().await.unwrap();

    // This option decides what the client sees if the process dies.
    let Either::Left(socket) = &accepted.inner else { panic!("it is no TCP connection") };
    assert_eq!(socket2::SockRef::from(socket).linger().unwrap(), None);

    reset.on_close();
    drop(accepted);
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
}
