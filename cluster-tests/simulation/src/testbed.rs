//! Connects the clients that the simulation shares with `tristream chaos` to the simulated nodes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tristream_base::net::{Net, channel};
use tristream_chaos::workloads::{
    Attempt, Link, Phase, Response, Service, Silence, Subscription, Testbed,
};
use tristream_checker::history::History;
use tristream_client::domain::StreamName;
use tristream_client::wire::SubscribeRequest;
use tristream_client::wire::subscribe_request::From as WireFrom;
use tristream_client::wire::tristream_client::TristreamClient;
use tristream_client::{Client, Error};
use tristream_raw_http::{dynamodb_over, kinesis_over};
use turmoil::net::TcpStream;

use super::board::Board;
use super::clients::linked_client;
use super::kinesis::{EXPIRED, STALE};
use super::names::{kinesis_address, next_in, peer_address};
use super::recoverer::Stage;
use super::world::SimulatedNet;

const CONNECT_PATIENCE: Duration = Duration::from_secs(1);

/// Subscribes to one node's replica of a shard of the main stream.
pub(super) async fn subscribe_at(
    board: &Board,
    node: usize,
    shard_index: u32,
    from: WireFrom,
) -> anyhow::Result<Subscription> {
    let stream = board.stream.to_string();
    let from = Some(from);
    subscribe(node, SubscribeRequest { stream, shard_index, from, asks_settled: false }).await
}

async fn subscribe(node: usize, request: SubscribeRequest) -> anyhow::Result<Subscription> {
    let net: Arc<dyn Net> = Arc::new(SimulatedNet::default());
    let mut stub = TristreamClient::new(channel(&net, &peer_address(node), 16 << 20)?)
        .max_decoding_message_size(64 << 20);
    Subscription::begin(stub.subscribe(request)).await
}

impl Testbed for Board {
    const TABLE_ATTEMPTS: u32 = 3;
    const PADS_TABLE: bool = true;

    fn stream(&self) -> &StreamName {
        &self.stream
    }

    fn table(&self) -> &str {
        "leases"
    }

    fn group(&self) -> &str {
        "group"
    }

    fn phase(&self) -> Phase {
        Board::phase(self)
    }

    fn history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        self.change_history(change)
    }

    async fn send(&self, zone: usize, attempt: Attempt<'_>) -> Result<Response, Silence> {
        let Attempt { service, operation, body, invocation, patience } = attempt;
        let address = kinesis_address(next_in(zone));
        let connected = timeout(CONNECT_PATIENCE, TcpStream::connect(address.as_str())).await;
        let Ok(Ok(to)) = connected else { return Err(Silence::NotConnected) };
        let exchange = async {
            match service {
                Service::Kinesis => kinesis_over(to, &address, operation, body, invocation).await,
                Service::DynamoDb => {
                    dynamodb_over(to, &address, operation, body, invocation.unwrap_or_default())
                        .await
                }
            }
        };
        let Ok(Ok(answer)) = timeout(patience, exchange).await else { return Err(Silence::Broken) };
        Ok(Response::new(answer.status, answer.header(STALE).is_some(), &answer.body))
    }

    async fn subscribe(
        &self,
        zone: usize,
        request: SubscribeRequest,
    ) -> anyhow::Result<Subscription> {
        subscribe(next_in(zone), request).await
    }

    fn client(&self, link: Link) -> anyhow::Result<Client> {
        Ok(linked_client(link)?)
    }

    /// A shard may have expired, and so may an iterator once clocks were set.
    fn explains(&self, exception: &str) -> bool {
        self.expires() && exception == "ResourceNotFoundException"
            || self.clocks_were_set() && exception == EXPIRED
    }

    fn has_lost_group(&self, error: &Error) -> bool {
        error.to_string().contains("was deleted") && self.recovery().stage >= Stage::Confirmed
    }

    fn owe(&self, client: &'static str, what: String) {
        Board::owe(self, client, what);
    }

    fn settle(&self, client: &'static str) {
        Board::settle(self, client);
    }

    fn count(&self, what: &str, times: u64) {
        Board::count(self, what, times);
    }
}
