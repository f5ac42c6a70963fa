//! What the console's buttons do to zones: faults of messages and of processes, and their end.
//!
//! Invariant: another node gets the token that the person gave, never this node's own, and decides
//! for itself. This node signs only for a person whose key has the permission. Must not know what a
//! fault does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, StatusCode, request};
use serde::Deserialize;
use serde_json::Value;
use tristream_base::faults::{Declined, Halt, Halted, Host, Processes};
use tristream_boxed::boxed;
use tristream_faults::LAST_MAX;

use super::report::PATIENCE;
use super::{Cause, Click, Console, Error, FaultChange};

const PATH: &str = "/admin/v1/faults";
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// What to do to a node. `az` is its name, which is that of its zone unless it was added later.
#[derive(Debug, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum FaultOrder {
    /// A fault of any kind, which the node injects itself.
    Inject {
        /// The zone. Without it, a fault of calls goes to all nodes.
        az: Option<String>,
        /// The fault.
        order: Value,
        /// Whether it is the delay of a slow motion, of which a node has at most one.
        #[serde(default)]
        is_slow_motion: bool,
    },
    /// A fault of its process.
    Halt {
        /// The zone.
        az: String,
        /// The fault.
        how: Halt,
        /// How long; by default until it is healed.
        for_ms: Option<u64>,
    },
    /// The loss of its disk.
    Wipe {
        /// The zone.
        az: String,
    },
    /// The end of all its faults.
    Heal {
        /// The zone; by default all.
        az: Option<String>,
    },
}

/// Why somebody may change faults.
#[derive(Clone, Copy)]
pub enum FaultRight<'a> {
    /// Their key has the permission, which holds on all nodes.
    Key,
    /// They have shown this token, or are on this machine.
    Token(Option<&'a HeaderValue>),
}

impl Console {
    async fn inject(
        &self,
        az: Option<String>,
        change: FaultChange,
        click: &Click,
        right: FaultRight<'_>,
    ) -> Result<(), Error> {
        let is_of_calls = matches!(&change, FaultChange::Inject(it) if it.get("share").is_some());
        let zones = match az {
            Some(az) => vec![self.place_of(&az)?],
            None if is_of_calls => (0..self.members().len()).collect(),
            None => return Err(Error::Invalid("this fault requires az".to_owned())),
        };
        let all =
            zones.into_iter().map(|zone| self.change_faults(zone, change.clone(), click, right));
        combined(join_all(all).await)
    }

    pub(super) fn place_of(&self, az: &str) -> Result<usize, Error> {
        self.zone_named(az).ok_or_else(|| Error::Invalid(format!("no node is in {az:?}")))
    }

    fn host(&self) -> Option<&dyn Host> {
        self.parts.faults.as_ref()?.host()
    }

    /// What keeps each node from running, as far as this one can tell at once.
    pub(super) async fn halts(self: &Arc<Self>) -> Vec<Option<Halted>> {
        join_all((0..self.members().len()).map(|place| self.halt_of(place))).await
    }

    pub(super) async fn halt_of(self: &Arc<Self>, place: usize) -> Option<Halted> {
        let member = self.member(place);
        if let Some(processes) = self.parts.processes.get() {
            return processes.halted(&member.name);
        }
        if self.host().is_none() || place == self.me() {
            return None;
        }

        let console = self.clone();
        let ask = async move { console.host()?.halted(&member.peer).await };
        self.halts[place].get(&self.parts.tasks, PATIENCE, ask).await?
    }

    /// Carries out the order of somebody who may change this node's faults.
    #[boxed]
    pub async fn fault(
        &self,
        order: FaultOrder,
        click: &Click,
        right: FaultRight<'_>,
    ) -> Result<(), Error> {
        let zone = |az: &str| self.place_of(az);
        match order {
            FaultOrder::Inject { az, order, is_slow_motion: false } => {
                self.inject(az, FaultChange::Inject(order), click, right).await
            }
            FaultOrder::Inject { az, order, is_slow_motion: true } => {
                self.inject(az, FaultChange::SlowMotion(order), click, right).await
            }
            FaultOrder::Halt { az, how, for_ms } => {
                self.halt(zone(&az)?, how, for_ms.map(Duration::from_millis), click).await
            }
            FaultOrder::Wipe { az } => {
                let name = self.member(zone(&az)?).name;
                let endpoint = self.member(self.me()).peer;
                self.processes()?.wipe(click.as_str(), &name, &endpoint).await.map_err(failed)
            }
            FaultOrder::Heal { az: Some(az) } => self.heal(zone(&az)?, click, right).await,
            FaultOrder::Heal { az: None } => {
                let all = (0..self.members().len()).map(|zone| self.heal(zone, click, right));
                combined(join_all(all).await)
            }
        }
    }

    /// Has a node change its own faults.
    pub(super) async fn change_faults(
        &self,
        zone: usize,
        change: FaultChange,
        click: &Click,
        right: FaultRight<'_>,
    ) -> Result<(), Error> {
        if let Some(own) = &self.own_faults
            && zone == self.me()
        {
            return own.change(click, change).await.map(drop).map_err(declined);
        }

        let path = format!("{PATH}?click={click}");
        let (request, body) = match change {
            FaultChange::Inject(order) => (Request::post(path), order.to_string()),
            FaultChange::SlowMotion(order) => {
                (Request::post(format!("{path}&slow_motion=true")), order.to_string())
            }
            FaultChange::Heal => (Request::delete(path), String::new()),
        };
        self.pass_on(zone, request, body, right).await
    }

    fn processes(&self) -> Result<&dyn Processes, Error> {
        let why = "only nodes started by `tristream up` can be paused, killed and wiped from here";
        self.parts.processes.get().map(Box::as_ref).ok_or_else(|| Error::Invalid(why.to_owned()))
    }

    async fn halt(
        &self,
        zone: usize,
        how: Halt,
        last: Option<Duration>,
        click: &Click,
    ) -> Result<(), Error> {
        let processes = self.processes()?;
        if last.is_some_and(|last| last.is_zero() || last > LAST_MAX) {
            return Err(Error::Invalid(format!(
                "for_ms must be between 1 and {}",
                LAST_MAX.as_millis()
            )));
        }

        let node = self.member(zone).name;
        let Err(error) = processes.halt(click.as_str(), &node, how, last).await else {
            return Ok(());
        };
        let state = match processes.halted(&node).map(|halted| halted.how) {
            Some(Halt::Pause) => "paused",
            Some(Halt::Kill) => "dead",
            None => return Err(failed(error)),
        };
        let why = format!("{node} was already {state}. Nothing was changed: heal it first.");
        Err(Error::Declined { why, cause: Cause::Node { node } })
    }

    async fn heal(&self, zone: usize, click: &Click, right: FaultRight<'_>) -> Result<(), Error> {
        if zone == self.me() {
            return self.change_faults(zone, FaultChange::Heal, click, right).await;
        }

        // The process first, because a paused node does not answer.
        if let Some(processes) = self.parts.processes.get() {
            processes.heal(click.as_str(), &self.member(zone).name).await.map_err(failed)?;
        } else if let Some(host) = self.host() {
            let peer = self.member(zone).peer;
            let is_entitled = !matches!(right, FaultRight::Token(None));
            // A node that restarts has no other faults.
            if let Some(Halted { how, .. }) = host.halted(&peer).await
                && host.end_halt(&peer, is_entitled).await
                && how == Halt::Kill
            {
                return Ok(());
            }
        }
        self.change_faults(zone, FaultChange::Heal, click, right).await
    }

    pub(super) async fn pass_on(
        &self,
        zone: usize,
        mut request: request::Builder,
        body: String,
        right: FaultRight<'_>,
    ) -> Result<(), Error> {
        let body = Bytes::from(body);
        request = match right {
            FaultRight::Key => self.signed(zone, request, &body).map_err(failed)?,
            FaultRight::Token(Some(token)) => request.header(AUTHORIZATION, token),
            FaultRight::Token(None) => request,
        };
        let az = &self.member(zone).name;
        let answer = self.ask(zone, request, body, ANSWER_TIME).await;
        let (status, body) = answer.map_err(|cause| super::compose::no_response(az, &cause))?;
        if status.is_success() {
            return Ok(());
        }
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let why = format!(
            "{az} refused the request: {}",
            body["error"].as_str().unwrap_or(status.as_str())
        );
        Err(match (status, Cause::deserialize(&body["cause"])) {
            (StatusCode::UNAUTHORIZED, _) => Error::Unauthorized(why),
            // The console of that node has worded it.
            (_, Ok(cause)) => Error::Declined { why, cause },
            (StatusCode::CONFLICT, _) => Error::Declined { why, cause: Cause::Trouble },
            _ => Error::Invalid(why),
        })
    }
}

/// The result of an order for several nodes.
fn combined(results: Vec<Result<(), Error>>) -> Result<(), Error> {
    let has_success = results.iter().any(Result::is_ok);
    match results.into_iter().find_map(Result::err) {
        None => Ok(()),
        Some(error) if has_success => Err(Error::Partial(Box::new(error))),
        Some(error) => Err(error),
    }
}

fn declined(error: Declined) -> Error {
    let why = error.to_string();
    match error {
        Declined::NotNow(_) => Error::Declined { why, cause: Cause::Trouble },
        Declined::Refused(_) => Error::Invalid(why),
    }
}

fn failed(error: anyhow::Error) -> Error {
    Error::Failed(format!("{error:#}"))
}
