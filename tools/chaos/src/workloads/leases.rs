//! Clients that compete for a few leases in one table, each call at any node.
//!
//! They call in rounds, all at once and mostly on one key, so that few calls give many races.
//! Invariant: a call is in the history before it is sent. Must not know faults.

use std::cell::Cell;
use std::time::Duration;

use futures::future::try_join_all;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};
use tristream_checker::history::tables::{KEYS, Lease, Outcome, Request, Response, Take};

use super::dynamodb::{self, Failure};
use super::{Phase, Testbed, ZONES};

const CLIENTS: [&str; ZONES] = ["the first zone", "the second zone", "the third zone"];
const ROUND_MS: u64 = 500;
const ROUND: Duration = Duration::from_millis(ROUND_MS);
/// One client in every second round writes about this much, so that the group takes checkpoints and
/// purges its log.
const PADDING_BYTES: usize = 40_000;
/// The counters of two puts differ by more than a run's takes can add.
const COUNTERS_APART: u64 = 10_000;

/// Creates the table, and runs one client per zone. In the audit, each one writes and scans at its
/// own node.
pub async fn run(seed: u64, testbed: &impl Testbed) -> anyhow::Result<()> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x7ab1);
    testbed.owe("table", "the creation of a table".to_owned());
    testbed.reached(Phase::Storm).await;
    let answer = loop {
        let node = random.random_range(0..ZONES);
        match dynamodb::call(node, dynamodb::create_table(testbed.table()), &mut random, testbed)
            .await
        {
            Ok(answer) => break answer,
            Err(_) => sleep(2 * ROUND).await,
        }
    };
    dynamodb::body(&answer, &["ResourceInUseException"])?;
    CLIENTS
        .iter()
        .for_each(|az| testbed.owe(az, format!("a write and a scan of the table in {az}")));
    testbed.settle("table");
    let seen = Cell::default();
    let begun = Instant::now();
    let client = |number| {
        let random = SmallRng::from_rng(&mut random);
        Client { number, random, seen: &seen, testbed }.run(begun)
    };
    try_join_all((0..ZONES).map(client)).await?;
    Ok(())
}

/// Deletes the table, if it exists.
pub(crate) async fn delete(testbed: &impl Testbed) -> anyhow::Result<()> {
    let request = ("DeleteTable", serde_json::json!({"TableName": testbed.table()}));
    match dynamodb::call(0, request, &mut rand::make_rng::<SmallRng>(), testbed).await {
        Ok(answer) => dynamodb::body(&answer, &["ResourceNotFoundException"]).map(drop),
        Err(_) => anyhow::bail!("the lease tables do not respond"),
    }
}

struct Client<'a, T> {
    number: usize,
    random: SmallRng,
    /// The counters that any client has seen last.
    seen: &'a Cell<[Option<u64>; KEYS]>,
    testbed: &'a T,
}

impl<T: Testbed> Client<'_, T> {
    async fn run(mut self, begun: Instant) -> anyhow::Result<()> {
        while self.testbed.phase() < Phase::Audit {
            let round = begun.elapsed().as_millis() as u64 / ROUND_MS;
            let is_hot = self.random.random_ratio(3, 4);
            let key =
                if is_hot { round as usize % KEYS } else { self.random.random_range(0..KEYS) };
            for request in [self.draw_write(key), self.draw_read(key)] {
                let node = self.random.random_range(0..ZONES);
                self.call(node, request).await?;
            }
            if T::PADS_TABLE && round as usize % (2 * ZONES) == 2 * self.number {
                let padding = dynamodb::pad(
                    self.testbed.table(),
                    PADDING_BYTES + self.random.random_range(0..1_000),
                );
                let answer = dynamodb::call(self.number, padding, &mut self.random, self.testbed);
                if let Ok(answer) = answer.await {
                    dynamodb::body(&answer, &[])?;
                }
            }
            let left = ROUND_MS - begun.elapsed().as_millis() as u64 % ROUND_MS;
            sleep(Duration::from_millis(left + self.random.random_range(0..20))).await;
        }
        while !(self.call(self.number, self.put(self.number % KEYS)).await?
            && self.call(self.number, Request::Scan).await?)
        {
            sleep(ROUND).await;
        }
        self.testbed.settle(CLIENTS[self.number]);
        Ok(())
    }

    fn draw_write(&mut self, key: usize) -> Request {
        let owner = self.random.random_ratio(3, 4).then_some(self.number);
        let take = |key: usize| Take { key, seen: self.seen.get()[key], owner };
        match self.random.random_range(0..10) {
            0 => Request::Delete(key),
            1 | 2 => self.put(key),
            3 | 4 => Request::Transact([take(key), take((key + 1) % KEYS)]),
            _ => Request::Update(take(key)),
        }
    }

    /// A put of a counter that no item has had.
    fn put(&self, key: usize) -> Request {
        let calls = self.testbed.history(|history| history.tables.count() as u64);
        Request::Put(key, Lease { counter: (calls + 1) * COUNTERS_APART, owner: Some(self.number) })
    }

    fn draw_read(&mut self, key: usize) -> Request {
        match self.random.random_range(0..4) {
            0 => Request::Query(self.number),
            1 => Request::Scan,
            _ => Request::Get(key),
        }
    }

    /// Returns whether the call got a response.
    async fn call(&mut self, node: usize, request: Request) -> anyhow::Result<bool> {
        let testbed = self.testbed;
        let number = testbed.history(|history| history.tables.invoke(request));
        tracing::info!(number, node, ?request, "a call to the table begins");
        let answer = dynamodb::call(
            node,
            dynamodb::encode(testbed.table(), request),
            &mut self.random,
            testbed,
        )
        .await;
        let (outcome, counted) = match answer {
            Ok(answer) => (Outcome::Ok(dynamodb::decode(request, &answer)?), "table_calls"),
            Err(Failure::Refused) => (Outcome::Refused, "table_calls_refused"),
            Err(Failure::Unknown) => (Outcome::Unknown, "table_calls_unknown"),
        };
        tracing::info!(number, ?outcome, "a call to the table ends");
        testbed.count(counted, 1);
        if let Outcome::Ok(response) = &outcome {
            self.learn(request, response);
        }
        let is_ok = matches!(outcome, Outcome::Ok(_));
        testbed.history(|history| history.tables.end(number, outcome));
        Ok(is_ok)
    }

    fn learn(&self, request: Request, response: &Response) {
        let mut seen = self.seen.get();
        match (request, response) {
            (Request::Put(key, lease), _) => seen[key] = Some(lease.counter),
            (Request::Delete(key), _) => seen[key] = None,
            (Request::Transact(takes), Response::Items(_)) => {
                takes.iter().for_each(|it| seen[it.key] = Some(it.seen.unwrap_or(0) + 1));
            }
            (_, Response::Items(items) | Response::Failed(items)) => {
                match request {
                    Request::Get(key) | Request::Update(Take { key, .. }) => seen[key] = None,
                    Request::Scan => seen = [None; KEYS],
                    _ => {}
                }
                items.iter().for_each(|(key, lease)| seen[*key] = Some(lease.counter));
            }
            (_, Response::Keys(_)) => {}
        }
        self.seen.set(seen);
        let is_failure = matches!(response, Response::Failed(_));
        self.testbed.count("table_conditions_failed", u64::from(is_failure));
    }
}
