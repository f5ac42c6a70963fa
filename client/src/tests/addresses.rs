//! Names that are slow to resolve or lead to the wrong node, on a network in memory and paused
//! time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Server;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;

use crate::client::answer;
use crate::{Client, Connection, Connector, Error, Options};

const ZONES: [&str; 3] = ["a", "b", "c"];
/// Addresses that no node advertises.
const PUBLISHED: [&str; 3] = ["host:1", "host:2", "host:3"];

/// Three names. An address is `CLUSTER/ZONE`, and the node there serves whoever reaches it.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    names: BTreeMap<String, String>,
    lookup_time: Duration,
    lookups: usize,
    wires: Vec<tokio::task::AbortHandle>,
}

impl Network {
    /// Points the names at these addresses, and breaks all connections.
    async fn restart(&self, addresses: [&str; 3]) {
        self.point(addresses);
        self.0.lock().wires.drain(..).for_each(|wire| wire.abort());
        sleep(Duration::from_millis(1)).await;
    }

    fn point(&self, addresses: [&str; 3]) {
        let names = ZONES.map(|zone| format!("{zone}:1"));
        self.0.lock().names.extend(names.into_iter().zip(addresses.map(str::to_owned)));
    }

    /// Points the ports of the host at these addresses.
    fn publish(&self, addresses: [&str; 3]) {
        self.0
            .lock()
            .names
            .extend(PUBLISHED.map(str::to_owned).into_iter().zip(addresses.map(str::to_owned)));
    }

    fn client(&self, given: &[&str]) -> Client {
        self.client_with(given, Options::default())
    }

    #[allow(clippy::disallowed_methods)]
    fn client_with(&self, given: &[&str], options: Options) -> Client {
        let network = self.clone();
        let resolver = self.clone();
        let connector = Connector::new(move |address: String| {
            let network = network.clone();
            async move {
                let (cluster, zone) =
                    address.split_once('/').ok_or(io::ErrorKind::ConnectionRefused)?;
                let node = (cluster.to_owned(), zone.to_owned());
                let (ours, mut near) = tokio::io::duplex(1 << 16);
                let (mut far, theirs) = tokio::io::duplex(1 << 16);
                let wire = async move { tokio::io::copy_bidirectional(&mut near, &mut far).await };
                network.0.lock().wires.push(tokio::spawn(wire).abort_handle());
                let service = tower::service_fn(move |request| respond(node.clone(), request));
                let incoming = stream::iter([io::Result::Ok(theirs)]).chain(stream::pending());
                tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
                Ok(Box::new(ours) as Connection)
            }
        });
        let connector = connector.with_resolver(move |name| {
            let mut state = resolver.0.lock();
            state.lookups += 1;
            let address = state.names[&name].clone();
            let time = state.lookup_time;
            async move {
                sleep(time).await;
                Ok(vec![address])
            }
        });
        let options = Options { connector: Some(connector), ..options };
        Client::connect(given.iter().copied(), options).unwrap()
    }
}

/// Serves `Probe` and `ClusterStatus`. The latter has the node's address in `durability`, and never
/// returns in the cluster `hung`.
async fn respond(
    (cluster, az): (String, String),
    request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    // Protobuf by hand. All lengths are below 128, so the message is valid UTF-8.
    let field = |number: u8, value: &str| {
        format!("{}{}{value}", char::from(number << 3 | 2), char::from(value.len() as u8))
    };
    let node = |(id, zone): (char, &str)| {
        field(2, &format!("\x08{id}{}{}", field(2, zone), field(4, &format!("{zone}:1"))))
    };
    let message = if request.uri().path().ends_with("/Probe") {
        field(1, &az) + &field(3, &cluster)
    } else if cluster == "hung" {
        std::future::pending().await
    } else {
        ('\x01'..).zip(ZONES).map(node).collect::<String>() + &field(5, &format!("{cluster}/{az}"))
    };
    let body = format!("\0\0\0\0{}{message}", char::from(message.len() as u8));
    Ok(Response::builder().header("grpc-status", "0").body(Body::new(body)).unwrap())
}

/// The address that a call for the node `id` reaches.
async fn reached(client: &Client, id: u64) -> Result<String, Error> {
    let response = client
        .node(NodeId(id))
        .unwrap()
        .cluster_status(wire::ClusterStatusRequest::default())
        .await;
    Ok(answer(response)?.durability)
}

/// The address that a call for any node reaches.
async fn any(client: &Client) -> Result<String, Error> {
    Ok(client.cluster_status().await?.durability)
}

#[tokio::test(start_paused = true)]
async fn no_call_reaches_the_wrong_node_and_the_name_is_resolved_again() {
    for (wrong, why) in [("ours/c", "c instead"), ("theirs/b", "b of another cluster, theirs")] {
        let network = Network::default();
        network.point(["ours/a", "ours/b", "ours/c"]);
        let client = network.client(&["a:1"]);
        any(&client).await.unwrap();
        assert_eq!(reached(&client, 2).await.as_deref(), Ok("ours/b"));
        network.restart(["ours/a", wrong, "ours/c"]).await;
        let why = format!("no connection (the address leads to {why})");
        assert_eq!(reached(&client, 2).await, Err(Error::unreachable(&why)));
        network.point(["ours/a", "ours/b", "ours/c"]);
        assert_eq!(reached(&client, 2).await.as_deref(), Ok("ours/b"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_was_opened_before_the_nodes_were_known_is_checked_too() {
    let network = Network::default();
    network.point(["ours/a", "ours/c", "ours/b"]);
    let client = network.client(&["b:1"]);
    assert_eq!(any(&client).await.as_deref(), Ok("ours/c"));
    network.point(["ours/a", "ours/b", "ours/c"]);
    assert!(reached(&client, 2).await.is_err_and(|error| error.is_unreachable()));
    assert_eq!(reached(&client, 2).await.as_deref(), Ok("ours/b"));
}

#[tokio::test(start_paused = true)]
async fn the_client_changes_its_cluster_only_when_that_was_replaced() {
    let network = Network::default();
    network.point(["ours/a", "ours/b", "ours/c"]);
    let one = network.client(&["a:1"]);
    let all = network.client(&["a:1", "b:1", "c:1"]);
    for client in [&one, &all] {
        any(client).await.unwrap();
    }
    network.restart(["theirs/a", "down", "ours/c"]).await;
    for client in [&one, &all] {
        assert_eq!(any(client).await.as_deref(), Ok("ours/c"));
    }
    network.restart(["theirs/a", "down", "down"]).await;
    for client in [&one, &all, &one] {
        assert!(any(client).await.is_err_and(|error| error.is_unreachable()));
    }
    network.restart(["new/a", "new/b", "new/c"]).await;
    for client in [&one, &all] {
        assert!(any(client).await.unwrap().starts_with("new/"));
    }
}

#[tokio::test(start_paused = true)]
async fn lookups_of_five_seconds_fit_into_the_default_deadline() {
    let network = Network::default();
    network.point(["down", "down", "ours/c"]);
    network.0.lock().lookup_time = Duration::from_secs(5);
    assert_eq!(any(&network.client(&["a:1", "b:1", "c:1"])).await.as_deref(), Ok("ours/c"));
}

#[tokio::test(start_paused = true)]
async fn a_deadline_that_ends_while_connecting_keeps_the_cause_and_leaves_no_doubt() {
    let network = Network::default();
    network.point(["down"; 3]);
    network.0.lock().lookup_time = Duration::from_millis(100);
    for millis in (10..700).step_by(20) {
        let options = || Options { deadline: Duration::from_millis(millis), ..Options::default() };
        let client = || network.client_with(&["a:1", "b:1"], options());
        let read = any(&client()).await.unwrap_err();
        let write = client().create_stream(&"orders".parse().unwrap(), None).await.unwrap_err();
        let cause = if millis < 100 { "timed out" } else { "connection refused" };
        for error in [read, write] {
            let text = error.to_string();
            assert!(error.is_unreachable(), "{millis}: {text}");
            assert!(text.ends_with(&format!("({cause})")), "{millis}: {text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_was_sent_stays_in_doubt_and_no_node_is_asked_after_the_deadline() {
    let network = Network::default();
    network.point(["hung/a", "hung/b", "down"]);
    let options = Options { deadline: Duration::from_secs(1), ..Options::default() };
    let error = any(&network.client_with(&["a:1", "b:1", "c:1"], options)).await.unwrap_err();
    assert_eq!(error, Error::Unknown("a:1: no response within 1000 ms".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn each_node_is_reached_at_whichever_published_port_leads_to_it() {
    const OURS: [&str; 3] = ["ours/a", "ours/b", "ours/c"];
    for advertised in [["down"; 3], ["theirs/a", "down", "down"], ["ours/b", "ours/c", "ours/a"]] {
        let network = Network::default();
        network.publish(OURS);
        let client = network.client(&PUBLISHED);
        any(&client).await.unwrap();
        for seed in 0..20 {
            let mut all = ["ours/a", "ours/b", "ours/c", "theirs/b", "down"];
            all.shuffle(&mut SmallRng::seed_from_u64(seed));
            let published = [all[0], all[1], all[2]];
            network.publish(published);
            network.restart(advertised).await;
            for (id, node) in (1..).zip(OURS) {
                let found = reached(&client, id).await.map_err(|error| error.is_unreachable());
                let expected = published.contains(&node).then(|| node.to_owned()).ok_or(true);
                assert_eq!(found, expected, "{advertised:?}, {published:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_advertised_address_is_tried_rarely_and_takes_over_once_it_works() {
    let network = Network::default();
    network.point(["down"; 3]);
    network.publish(["ours/a"; 3]);
    let client = network.client(&["host:1"]);
    any(&client).await.unwrap();
    for _ in 0..20 {
        reached(&client, 1).await.unwrap();
    }
    assert_eq!(network.0.lock().lookups, 2);
    network.point(["ours/a", "ours/b", "ours/c"]);
    sleep(Duration::from_secs(31)).await;
    reached(&client, 1).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    network.restart(["down"; 3]).await;
    assert!(reached(&client, 1).await.is_err(), "the load balancer is no longer used");
}

#[tokio::test(start_paused = true)]
async fn a_client_behind_tunnels_ignores_a_local_cluster_at_the_advertised_addresses() {
    let network = Network::default();
    network.point(["local/a", "local/b", "local/c"]);
    network.publish(["ours/a", "ours/b", "ours/c"]);
    let client = network.client(&PUBLISHED);
    any(&client).await.unwrap();
    for id in [1, 2, 3, 1, 2, 3] {
        assert!(reached(&client, id).await.unwrap().starts_with("ours/"));
    }
}
