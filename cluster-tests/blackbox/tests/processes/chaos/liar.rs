//! A proxy in front of a node's Kinesis port that tells one lie.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Either, Full};
use hyper::body::Incoming;
use hyper::header::CONTENT_LENGTH;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// A false lag is told for this long, so that it meets the reader whose lag is judged.
const FALSE_LAG_TIME: Duration = Duration::from_secs(2);
const EARLIER_SHARD: &str = "shardId-000000000002";
const LATER_SHARD: &str = "shardId-000000000003";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lie {
    Drop,
    Repeat,
    Change,
    Reorder,
    Invent,
    WrongNumber,
    HiddenChild,
    /// An acknowledgment names a later shard, whose own numbers are all higher.
    LaterShard,
    /// It names an earlier shard, whose readers never reach its number.
    EarlierShard,
    FalseLag,
    SwapInCall,
}

impl Lie {
    /// Whether it is told about what is stored, whenever that is read. The others are told about a
    /// call, as it happens.
    pub(super) fn is_about_storage(self) -> bool {
        !matches!(self, Lie::LaterShard | Lie::EarlierShard | Lie::FalseLag | Lie::SwapInCall)
    }
}

#[derive(Default)]
struct State {
    lie: Option<Lie>,
    /// The sequence number of the record that the lie is about.
    victim: Option<Value>,
    /// Whether the next record that is acknowledged becomes the victim.
    seeks_victim: bool,
    first_told: Option<Instant>,
    /// How long the next put is held up.
    put_delay: Duration,
    /// Is told when the next request for the list of faults arrives, which gets no response.
    drops_listing: Option<oneshot::Sender<()>>,
}

pub(super) struct Liar {
    state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

impl Liar {
    pub(super) async fn start(address: &str, node: String) -> anyhow::Result<Liar> {
        let listener = TcpListener::bind(address).await?;
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();

        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(serve(client, node.clone(), shared.clone()));
            }
        });
        Ok(Liar { state, _task: task })
    }

    pub(super) fn be_honest(&self) {
        *self.state.lock() = State::default();
    }

    pub(super) fn choose_victim(&self) {
        self.state.lock().seeks_victim = true;
    }

    pub(super) fn tell(&self, lie: Lie) {
        self.state.lock().lie = Some(lie);
    }

    pub(super) fn delay_a_put(&self, delay: Duration) {
        self.state.lock().put_delay = delay;
    }

    /// Returns when a request for the list of faults has arrived. It never gets a response.
    pub(super) async fn drop_a_listing(&self) -> anyhow::Result<()> {
        let (sender, arrived) = oneshot::channel();
        self.state.lock().drops_listing = Some(sender);
        Ok(arrived.await?)
    }

    pub(super) fn has_told(&self) -> bool {
        self.state.lock().first_told.is_some()
    }
}

async fn serve(client: TcpStream, node: String, state: Arc<Mutex<State>>) -> anyhow::Result<()> {
    let node = TcpStream::connect(node).await?;
    client.set_nodelay(true).and(node.set_nodelay(true))?;
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(node)).await?;
    let mut driver = JoinSet::new();
    driver.spawn(connection);

    let sender = tokio::sync::Mutex::new(sender);
    let service = service_fn(|request| relay(request, &sender, &state));
    let server = hyper::server::conn::http1::Builder::new();
    Ok(server.serve_connection(TokioIo::new(client), service).await?)
}

type Sender = tokio::sync::Mutex<hyper::client::conn::http1::SendRequest<Full<Bytes>>>;

async fn relay(
    request: Request<Incoming>,
    node: &Sender,
    state: &Mutex<State>,
) -> anyhow::Result<Response<Either<Incoming, Full<Bytes>>>> {
    let (mut head, body) = request.into_parts();
    let mut body = body.collect().await?.to_bytes();
    let target = head.headers.get("x-amz-target").and_then(|it| it.to_str().ok());
    let operation = target.and_then(|it| it.split_once('.')).unwrap_or_default().1.to_owned();
    let may_lie = matches!(&*operation, "PutRecords" | "GetRecords" | "ListShards");

    if operation == "PutRecords" {
        let delay = std::mem::take(&mut state.lock().put_delay);
        sleep(delay).await;
    }

    let is_listing = head.uri.path() == "/admin/v1/faults";
    let drops = state.lock().drops_listing.take_if(|_| is_listing);
    if let Some(arrived) = drops {
        let _ = arrived.send(());
        return std::future::pending().await;
    }

    let mut input = Value::Null;
    let mut swapped = None;
    if may_lie {
        input = serde_json::from_slice(&body)?;
        swapped = state.lock().swap_in_call(&mut input);
    }

    // A retry at another node must have the same bytes, or it counts as a new call.
    if swapped.is_some() {
        body = input.to_string().into();
        head.headers.remove(CONTENT_LENGTH);
    }

    let mut node = node.lock().await;
    node.ready().await?;
    let response = node.send_request(Request::from_parts(head, Full::new(body))).await?;
    if !may_lie || !response.status().is_success() {
        return Ok(response.map(Either::Left));
    }

    let (mut head, body) = response.into_parts();
    let mut output: Value = serde_json::from_slice(&body.collect().await?.to_bytes())?;
    if let Some([first, second]) = swapped {
        // Each acknowledgment says where its record really is.
        list(&mut output, "Records").swap(first, second);
    }
    state.lock().falsify(&operation, &input, &mut output);

    head.headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(head, Either::Right(Full::new(output.to_string().into()))))
}

fn list<'a>(object: &'a mut Value, name: &str) -> &'a mut Vec<Value> {
    object[name].as_array_mut().expect("a list")
}

/// A number between this one and that of the next record. Real ones end in an even digit.
fn just_after(number: &Value) -> Value {
    let mut digits = number.as_str().expect("a sequence number").as_bytes().to_vec();
    *digits.last_mut().expect("a digit") += 1;
    json!(String::from_utf8(digits).expect("digits"))
}

impl State {
    /// Swaps two records of a key that no other record of the call has. Returns their places.
    fn swap_in_call(&mut self, input: &mut Value) -> Option<[usize; 2]> {
        if self.lie != Some(Lie::SwapInCall) || self.first_told.is_some() {
            return None;
        }

        let records = input.get_mut("Records")?.as_array_mut()?;
        let places = |record: &Value| {
            let has_key = |at: &usize| records[*at]["PartitionKey"] == record["PartitionKey"];
            <[usize; 2]>::try_from(Vec::from_iter((0..records.len()).filter(has_key))).ok()
        };
        let [first, second] = records.iter().find_map(places)?;
        records.swap(first, second);
        self.first_told = Some(Instant::now());
        Some([first, second])
    }

    fn falsify(&mut self, operation: &str, input: &Value, output: &mut Value) {
        let has_lied = match operation {
            "PutRecords" => self.falsify_acks(list(output, "Records")),
            "GetRecords" if self.lie == Some(Lie::FalseLag) => self.hide_lag(input, output),
            "GetRecords" => self.falsify_records(list(output, "Records")),
            _ => self.lie == Some(Lie::HiddenChild) && hide_child(list(output, "Shards")),
        };
        if has_lied {
            self.first_told.get_or_insert_with(Instant::now);
        }
    }

    fn falsify_acks(&mut self, acks: &mut [Value]) -> bool {
        let Some(ack) = acks.iter_mut().find(|it| it["SequenceNumber"].is_string()) else {
            return false;
        };
        if std::mem::take(&mut self.seeks_victim) {
            self.victim = Some(ack["SequenceNumber"].clone());
        }

        let real = ack["ShardId"].as_str().expect("a shard");
        let named = match self.lie {
            _ if self.first_told.is_some() => return false,
            Some(Lie::LaterShard) if real < LATER_SHARD => LATER_SHARD,
            Some(Lie::EarlierShard) if real > EARLIER_SHARD => EARLIER_SHARD,
            _ => return false,
        };
        ack["ShardId"] = json!(named);
        true
    }

    /// The reader gets no records, and will ask for them again.
    fn hide_lag(&self, input: &Value, output: &mut Value) -> bool {
        let is_over = self.first_told.is_some_and(|first| first.elapsed() > FALSE_LAG_TIME);
        if is_over || list(output, "Records").is_empty() {
            return false;
        }

        let iterator = &input["ShardIterator"];
        *output = json!({"Records": [], "MillisBehindLatest": 0, "NextShardIterator": iterator});
        true
    }

    fn falsify_records(&self, records: &mut Vec<Value>) -> bool {
        let is_victim = |record: &Value| Some(&record["SequenceNumber"]) == self.victim.as_ref();
        let Some(at) = records.iter().position(is_victim) else { return false };
        let other_data = json!("bm9ib2R5IHNlbnQgdGhpcw==");
        let other_number = just_after(&records[at]["SequenceNumber"]);

        match self.lie {
            Some(Lie::Drop) => drop(records.remove(at)),
            Some(Lie::Repeat) => records.insert(at, records[at].clone()),
            Some(Lie::Change) => records[at]["Data"] = other_data,
            Some(Lie::Reorder) if at + 1 < records.len() => records.swap(at, at + 1),
            Some(Lie::WrongNumber) => records[at]["SequenceNumber"] = other_number,
            Some(Lie::Invent) => {
                let mut invented = records[at].clone();
                invented["SequenceNumber"] = other_number;
                invented["Data"] = other_data;
                records.insert(at + 1, invented);
            }
            _ => return false,
        }
        true
    }
}

fn hide_child(shards: &mut Vec<Value>) -> bool {
    shards.pop_if(|shard| shard["ParentShardId"].is_string()).is_some()
}
