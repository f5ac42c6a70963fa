//! The survivor that an operator has called: it surveys the others, and has all of them write one
//! plan.
//!
//! Invariant: the plan is durable here before any survivor gets it, and this node writes it last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;
use tristream_base::members::Member;
use tristream_base::net::{BULK_WINDOW_BYTES, peer_channel};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;
use tristream_proto::wire::survivor_client::SurvivorClient;
use tristream_state::metadata::offline;

use super::plan::{self, Plan, Refused, Survey, TERM_STEP};
use super::{MESSAGE_BYTES_MAX, Order, PAUSE, Recovery, Request, Standing, Step};

const PROBE_TIME: Duration = Duration::from_secs(2);
/// A survivor needs about as long for a survey as for a start.
const STEP_TIME: Duration = Duration::from_secs(600);

impl Recovery {
    /// Serves an operator's call.
    #[boxed]
    pub async fn recover(
        self: Arc<Self>,
        request: wire::RecoverRequest,
    ) -> Result<wire::RecoverResponse, Status> {
        let waits_for = self.waits_for.borrow().clone().unwrap_or_default();
        let response = if request.lost.is_empty() {
            Ok(wire::RecoverResponse::default())
        } else {
            self.begin(request).await
        };
        let response = response.map_err(|error| {
            if error.is::<Refused>() {
                Status::failed_precondition(format!("{error:#}"))
            } else {
                Status::unavailable(format!("{error:#}"))
            }
        })?;
        Ok(wire::RecoverResponse { waits_for, ..response })
    }

    async fn begin(
        self: &Arc<Self>,
        request: wire::RecoverRequest,
    ) -> anyhow::Result<wire::RecoverResponse> {
        let members = self.roster.now();
        let mut lost = BTreeMap::new();
        for name in request.lost {
            let Some(member) = members.named(&name) else {
                let known = Vec::from_iter(members.members.iter().map(|it| &*it.name)).join(", ");
                bail!(Refused(format!("there is no node {name:?}: name some of {known}")));
            };
            lost.insert(name, member.node);
        }
        let (survey, pending) = self.survey(&lost, None).await?;
        let (plan, response) = plan::make(&survey)?;
        if plan.groups.is_empty() && !response.metadata_lost_majority && pending.is_none() {
            let why = "every group still has a majority, so nothing needs to be recovered. Use `tristream node remove`, or \
                       start an empty node under the lost name with --join";
            bail!(Refused(why.to_owned()));
        }
        if request.is_confirmed {
            let term = survey.term.max(pending.unwrap_or(0)) + TERM_STEP;
            self.adopt(Order { term, coordinator: members.me, lost }).await?;
        }
        Ok(response)
    }

    /// Carries out the order with which this process has started.
    pub(super) async fn coordinate(self: Arc<Self>, order: Order) {
        while let Err(error) = self.attempt(&order).await {
            let why = Some(format!("{error:#}"));
            self.waits_for.send_if_modified(|before| std::mem::replace(before, why.clone()) != why);
            sleep(PAUSE).await;
        }
    }

    async fn attempt(self: &Arc<Self>, order: &Order) -> anyhow::Result<()> {
        let plan = self.plan(order).await?;
        let (own, others): (Vec<NodeId>, _) =
            plan.survivors.iter().partition(|it| **it == order.coordinator);
        self.ask_all::<()>(&others, Some(order), Step::Write(plan.clone())).await?;
        self.ask_all::<()>(&own, Some(order), Step::Write(plan)).await.map(drop)
    }

    /// The stored plan, or else a new one.
    async fn plan(self: &Arc<Self>, order: &Order) -> anyhow::Result<Plan> {
        if let Some(plan) = self.pending.lock().await.as_ref().and_then(|it| it.plan.clone()) {
            return Ok(plan);
        }
        let (plan, report) = plan::make(&self.survey(&order.lost, Some(order)).await?.0)?;
        let mut pending = self.pending.lock().await;
        let pending = pending
            .as_mut()
            .filter(|it| it.order == *order)
            .context("a newer recovery has begun")?;
        self.save(&super::Pending { plan: Some(plan.clone()), ..pending.clone() }).await?;
        for wire::RecoveredShard { stream, shard, source, last_sequence_number, .. } in
            report.shards
        {
            tracing::warn!(
                stream,
                shard,
                source,
                last_sequence_number,
                "recovering a shard; later records are lost"
            );
        }
        Ok(pending.plan.insert(plan).clone())
    }

    /// Collects the state of the survivors. Also returns the term of the newest unfinished order.
    async fn survey(
        self: &Arc<Self>,
        lost: &BTreeMap<String, NodeId>,
        order: Option<&Order>,
    ) -> anyhow::Result<(Survey, Option<u64>)> {
        let members = self.roster.now();
        let mut survivors = Vec::new();
        let mut heirs = BTreeMap::new();

        let probes = join_all(members.members.iter().map(|member| self.probe(member))).await;
        for (Member { node, name, .. }, probe) in members.members.iter().zip(probes) {
            // A node that an earlier recovery has admitted may not know its id yet.
            let nonce = members.successors.iter().find(|it| it.node == *node).map(|it| &it.nonce);
            let is_member = |it: &wire::ProbeResponse| {
                it.cluster == members.cluster && it.node == node.0 || Some(&it.nonce) == nonce
            };
            let is_running = *node == members.me || probe.as_ref().is_some_and(is_member);
            match (lost.get(name), is_running) {
                (Some(_), true) if order.is_none() => {
                    bail!(Refused(format!(
                        "{name} is running, so it is not lost. To give it up, stop it first"
                    )))
                }
                (named, true) if named != Some(node) => survivors.push(*node),
                (None, _) if order.is_some() => bail!("{name} has not restarted yet"),
                (None, _) => bail!(
                    "{name} does not respond: start it or repair the link to it, and name it too only if it is lost for good"
                ),
                (Some(_), _) => {
                    let waiting = probe.filter(|it| it.cluster.is_empty());
                    heirs.insert(name.clone(), waiting.map(|it| it.nonce));
                }
            }
        }

        let standings = self.ask_all::<Standing>(&survivors, order, Step::Metadata).await?;
        standings.values().for_each(|it| self.roster.learn(&it.successors, &it.removed));
        ensure!(self.roster.now() == members, "the list of nodes has changed");

        let all = || standings.values();
        let best = all().filter(|it| it.metadata.last.is_some()).max_by_key(|it| it.metadata.last);
        let best = best
            .ok_or(Refused("no survivor has received the metadata: restore a backup".to_owned()))?;
        let pending = all().filter_map(|it| it.pending).max();

        let mut survey = Survey {
            archived: BTreeMap::new(),
            kept: BTreeMap::new(),
            view: offline::decode(best.view.clone().into())?,
            voters: best.metadata.voters.clone(),
            term: all()
                .map(|it| it.metadata.term + 1)
                .fold(order.map_or(0, |it| it.term), u64::max),
            index: all().filter_map(|it| it.metadata.usable).max().unwrap_or(0),
            replicas: self.ask_all(&survivors, order, Step::Replicas(best.view.clone())).await?,
            is_interrupted: all().any(|it| it.is_interrupted)
                || order.is_none() && pending.is_some(),
            now: all().map(|it| it.now).max().unwrap_or_default(),
            members,
            heirs,
        };

        Box::pin(super::archived::add(self.archive.as_ref(), &mut survey))
            .await
            .context("cannot read the archive")?;
        Ok((survey, pending))
    }

    /// A new connection, because the last one may have reached a process that has ended.
    fn channel(&self, member: &Member) -> anyhow::Result<Channel> {
        self.world.net.introduce(&member.peer, &member.az);
        let az = self.probe_responder.identity().az;
        Ok(peer_channel(&self.world.net, &az, &member.peer, BULK_WINDOW_BYTES)?.open())
    }

    /// The response of another node of this name at its address.
    async fn probe(&self, member: &Member) -> Option<wire::ProbeResponse> {
        let other = Some(member).filter(|member| member.node != self.roster.now().me)?;
        let mut client = PeerClient::new(self.channel(other).ok()?);
        let response = timeout(PROBE_TIME, client.probe(wire::ProbeRequest::default())).await;
        let response = response.ok()?.ok()?.into_inner();
        (response.az == member.az && tristream_control::founding::name_in(&response) == member.name)
            .then_some(response)
    }

    async fn ask_all<T: DeserializeOwned>(
        self: &Arc<Self>,
        nodes: &[NodeId],
        order: Option<&Order>,
        step: Step,
    ) -> anyhow::Result<BTreeMap<NodeId, T>> {
        let members = self.roster.now();
        let request = |to| Request {
            cluster: members.cluster.clone(),
            to,
            order: order.cloned(),
            step: step.clone(),
        };
        let responses = join_all(nodes.iter().map(|node| self.ask(request(*node)))).await;
        let decode = |(node, response): (&NodeId, anyhow::Result<Vec<u8>>)| {
            Ok((*node, serde_json::from_slice(&response.context(members.name_of(*node))?)?))
        };
        nodes.iter().zip(responses).map(decode).collect()
    }

    async fn ask(self: &Arc<Self>, request: Request) -> anyhow::Result<Vec<u8>> {
        let members = self.roster.now();
        let json = serde_json::to_vec(&request)?.into();
        if request.to == members.me {
            return self.clone().exchange(json).await;
        }
        let channel = self.channel(members.get(request.to).context("its address is unknown")?)?;
        let mut client = SurvivorClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        match timeout(STEP_TIME, client.exchange(wire::SurvivorMessage { json })).await? {
            Ok(response) => Ok(response.into_inner().json.into()),
            Err(status) => Err(anyhow!("{}", status.message())),
        }
    }
}
