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
use tristream_base::faults::{Halt, Host, Processes};
use tristream_boxed::boxed;
use tristream_faults::LAST_MAX;

use super::{Console, Error};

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
        order: &Value,
        right: FaultRight<'_>,
    ) -> Result<(), Error> {
        let zones = match az {
            Some(az) => vec![self.place_of(&az)?],
            None if order.get("share").is_some() => (0..self.members().len()).collect(),
            None => return Err(Error::Invalid("this fault requires az".to_owned())),
        };
        let all = zones.into_iter().map(|zone| self.impose(zone, order, right));
        join_all(all).await.into_iter().collect()
    }

    pub(super) fn place_of(&self, az: &str) -> Result<usize, Error> {
        self.zone_named(az).ok_or_else(|| Error::Invalid(format!("no node is in {az:?}")))
    }

    fn host(&self) -> Option<&dyn Host> {
        self.parts.faults.as_ref()?.host()
    }

    /// What keeps each node from running, as far as this one can tell without waiting.
    pub(super) async fn halts(self: &Arc<Self>) -> Vec<Option<Halt>> {
        let halt = |zone: usize| async move {
            let console = self.clone();
            let member = self.member(zone);
            if let Some(processes) = self.parts.processes.get() {
                return processes.halted(&member.name);
            }
            if self.host().is_none() || zone == self.me() {
                return None;
            }
            let ask = async move { console.host()?.halted(&member.peer).await };
            self.halts[zone].get(&self.parts.tasks, Duration::ZERO, ask).await?
        };
        join_all((0..self.members().len()).map(halt)).await
    }

    /// Carries out the order of somebody who may change this node's faults.
    #[boxed]
    pub async fn fault(&self, order: FaultOrder, right: FaultRight<'_>) -> Result<(), Error> {
        let zone = |az: &str| self.place_of(az);
        match order {
            FaultOrder::Inject { az, order } => self.inject(az, &order, right).await,
            FaultOrder::Halt { az, how, for_ms } => {
                self.halt(zone(&az)?, how, for_ms.map(Duration::from_millis)).await
            }
            FaultOrder::Wipe { az } => {
                let name = self.member(zone(&az)?).name;
                let endpoint = self.member(self.me()).peer;
                self.processes()?.wipe(&name, &endpoint).await.map_err(failed)
            }
            FaultOrder::Heal { az: Some(az) } => self.heal(zone(&az)?, right).await,
            FaultOrder::Heal { az: None } => {
                join_all((0..self.members().len()).map(|zone| self.heal(zone, right)))
                    .await
                    .into_iter()
                    .collect()
            }
        }
    }

    pub(super) async fn impose(
        &self,
        zone: usize,
        order: &Value,
        right: FaultRight<'_>,
    ) -> Result<(), Error> {
        match &self.parts.faults {
            Some(own) if zone == self.me() => {
                own.inject(order).await.map(drop).map_err(|why| Error::Invalid(why.to_string()))
            }
            _ => self.pass_on(zone, Request::post(PATH), order.to_string(), right).await,
        }
    }

    fn processes(&self) -> Result<&dyn Processes, Error> {
        let why = "only nodes started by `tristream up` can be paused, killed and wiped from here";
        self.parts.processes.get().map(Box::as_ref).ok_or_else(|| Error::Invalid(why.to_owned()))
    }

    async fn halt(&self, zone: usize, how: Halt, last: Option<Duration>) -> Result<(), Error> {
        let processes = self.processes()?;
        if last.is_some_and(|last| last.is_zero() || last > LAST_MAX) {
            return Err(Error::Invalid(format!(
                "for_ms must be between 1 and {}",
                LAST_MAX.as_millis()
            )));
        }
        processes.halt(&self.member(zone).name, how, last).await.map_err(failed)
    }

    async fn heal(&self, zone: usize, right: FaultRight<'_>) -> Result<(), Error> {
        if let Some(own) = self.parts.faults.as_ref()
            && zone == self.me()
        {
            own.heal_any(None);
            return Ok(());
        }
        // The process first, because a paused node does not answer.
        if let Some(processes) = self.parts.processes.get() {
            processes.heal(&self.member(zone).name).await.map_err(failed)?;
        } else if let Some(host) = self.host() {
            let peer = self.member(zone).peer;
            let is_entitled = !matches!(right, FaultRight::Token(None));
            // A node that restarts has no other faults.
            if let Some(how) = host.halted(&peer).await
                && host.end_halt(&peer, is_entitled).await
                && how == Halt::Kill
            {
                return Ok(());
            }
        }
        self.pass_on(zone, Request::delete(PATH), String::new(), right).await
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
        Err(match status {
            StatusCode::UNAUTHORIZED => Error::Unauthorized(why),
            _ => Error::Invalid(why),
        })
    }
}

fn failed(error: anyhow::Error) -> Error {
    Error::Failed(format!("{error:#}"))
}
