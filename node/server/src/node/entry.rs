//! How a node enters its cluster: as whom it starts, founding or joining, and opening the log.
//!
//! Invariant: the log is opened only in a directory that belongs to a cluster and has never been
//! refused. Must not know what runs on the log.

use std::io;
use std::path::PathBuf;

use anyhow::{Context, bail};
use tristream_base::identity::{Identity, LockedDirectory, check_no_log};
use tristream_base::members::{Member, Members, Roster};
use tristream_base::net::{self, PeerChannel, Peers};
use tristream_base::planted;
use tristream_base::tasks::Kind;
use tristream_base::witness::Witness;
use tristream_base::world::World;
use tristream_control::founding::{self, Arrival, ProbeResponder, Stop, eligibility};
use tristream_log::{self as log, Log, Watermark};
use tristream_operations::recovery::Recovery;
use tristream_proto::domain::GroupId;

use super::boot::Boot;
use super::readiness;
use crate::config::{Config, NodeAddress};

/// The file beside the log that names its newest durable block.
pub(super) const WATERMARK: &str = "watermark";

pub(super) fn log_dir(config: &Config) -> PathBuf {
    config.data_dir.join("log")
}

/// Decides as whom this node starts, and refuses a directory that is known not to be current.
pub(super) async fn arrive(
    config: &Config,
    world: &World,
    directory: &LockedDirectory,
    mut identity: Identity,
) -> anyhow::Result<(ProbeResponder, Arrival)> {
    let witness = Witness::new(world.entropy.u64());
    let mut arrival = if config.join || config.rejoin { Arrival::Join } else { Arrival::Found };
    let is_rejoining = config.rejoin && identity.founding.is_some();
    if is_rejoining && planted!(ReturnsEmpty) {
        directory.set_aside(&identity).await?;
        identity.is_stale = false;
    } else if is_rejoining {
        directory.aside(&identity).await?;
        let fresh = Identity::new(&config.az, &*world.entropy);
        arrival = Arrival::Rejoin(Box::new(std::mem::replace(&mut identity, fresh)));
    } else {
        eligibility::check_not_refused(directory, &identity).await?;
        check_log(config, world, &identity)?;
        witness.load(directory).await;
    }
    let probe_responder =
        ProbeResponder::new(identity, config.cluster_version_max).set_to(&config.shared());
    let address = (config.name() != config.az).then(|| config.own().address());
    Ok((probe_responder.with(config.durability, witness, is_rejoining).at(address), arrival))
}

/// Refuses a data directory whose log has disappeared. The node has forgotten its votes with it, so
/// it could vote twice in a term.
fn check_log(config: &Config, world: &World, identity: &Identity) -> anyhow::Result<()> {
    let dir = log_dir(config);
    let names = match world.disk.list(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => vec![],
        names => names.with_context(|| format!("cannot list {}", dir.display()))?,
    };
    if identity.restored_ids_from.is_some() && identity.founding.is_none() && names.is_empty() {
        let dir = config.data_dir.display();
        bail!(
            "the restore of {dir} has not finished: run `tristream restore` again, or empty the directory"
        );
    }
    if identity.log_created && !names.iter().any(|name| name.contains(".seg")) {
        return Err(Stop::Damaged.error(format!(
            "the log in {} is missing: this node must not vote without it. Put it back, or start with --rejoin to \
             join as a new node",
            dir.display()
        )));
    }
    let is_new = identity.founding.is_none() && identity.restored_ids_from.is_none();
    // Releases up to 0.7.0 wrote a blank identity in place of a missing one.
    if is_new && (config.join || config.rejoin || !identity.log_created) {
        check_no_log(&*world.disk, &config.data_dir)?;
    }
    Ok(())
}

impl Boot {
    /// Founds or joins the cluster, makes sure that this directory may take part in it, and opens
    /// the log.
    pub(super) async fn enter(&self) -> anyhow::Result<(Peers, Log)> {
        let Boot { directory, probe_responder, world, .. } = self;
        let others = self.others()?;
        let goal = if self.arrival == Arrival::Found { "found a cluster" } else { "join" };
        let waits = |why: &str| {
            let _ =
                self.ready.send_replace(Err(format!("put=no read=no: waiting to {goal}: {why}")));
        };

        let firsts = self.config.nodes.iter().filter(|node| node.name() == node.az);
        let zones: Vec<&str> = firsts.map(|node| node.az.as_str()).collect();
        founding::join_or_found(
            directory,
            probe_responder,
            &self.arrival,
            (&zones, &others),
            &*world.entropy,
            waits,
        )
        .await?;
        if matches!(self.arrival, Arrival::Rejoin(_)) {
            self.keeper.forget_stage().await?;
        }

        let _ = self.ready.send_replace(Err(readiness::STARTING.to_owned()));
        let roster = Roster::new(self.members()?);
        let members = roster.now();
        if let Some(why) = &self.founding_refusal {
            anyhow::ensure!(members.is_successor(members.me), "{why}");
        }
        tracing::info!(node = %members.me, az = %self.config.az, cluster = %members.cluster, "starting");

        let waits = |why: &str| {
            let _ =
                self.ready.send_replace(Err(format!("put=no read=no: waiting to start: {why}")));
        };
        let responses =
            eligibility::ask_peers(directory, probe_responder, &roster, &others, &waits).await?;
        let _ = self.ready.send_replace(Err(readiness::STARTING.to_owned()));

        let log = self.open_log().await?;
        eligibility::check_log(directory, probe_responder, log.durable_block(), &responses).await?;

        let witness = probe_responder.witness().clone();
        let newest_version = self.config.cluster_version_max;
        let peers = Peers::following(&world.net, roster.clone(), witness, newest_version)?;
        let directory = directory.clone();
        let probe_responder = probe_responder.clone();
        let tasks = self.tasks.clone();
        self.tasks.spawn_to_end(Kind::Boot, async move {
            if let Err(reason) =
                eligibility::keep(&directory, &probe_responder, &roster, &tasks).await
            {
                probe_responder.fail(&tasks, &reason);
            }
        });

        self.recover(peers.roster().clone(), log.clone()).await?;
        Ok((peers, log))
    }

    /// Offers recoveries, and finishes the one for which this node has restarted.
    async fn recover(&self, roster: Roster, log: Log) -> anyhow::Result<()> {
        let directory = self.directory.clone();
        let probe_responder = self.probe_responder.clone();
        let recovery = Recovery::open(
            directory,
            probe_responder,
            roster,
            log,
            self.archive.clone(),
            self.world.clone(),
            self.tasks.clone(),
        )
        .await?;
        self.recovery.0.get_or_init(|| recovery.clone());
        recovery.finish(&self.ready).await;
        let _ = self.ready.send_replace(Err(readiness::STARTING.to_owned()));
        Ok(())
    }

    fn others(&self) -> anyhow::Result<Vec<(String, PeerChannel)>> {
        let channel = |node: &NodeAddress| {
            let channel = net::peer_channel(&self.world.net, &self.config.az, &node.peer, 1 << 16)?;
            Ok((node.name().to_owned(), channel))
        };
        self.config.others().map(channel).collect()
    }

    fn members(&self) -> anyhow::Result<Members> {
        let member = |founder: &tristream_base::identity::Founder| {
            let address = self.config.nodes.iter().find(|node| node.name() == founder.az);
            let address =
                address.with_context(|| format!("the settings name no node in {}", founder.az))?;
            Ok(Member {
                node: founder.node,
                name: founder.az.clone(),
                az: founder.az.clone(),
                peer: address.peer.clone(),
                kinesis: address.kinesis.clone(),
            })
        };

        let identity = self.probe_responder.identity();
        let membership = identity.node().zip(identity.founding.as_ref());
        let (me, founding) =
            membership.context("this data directory is not in the cluster's founding document")?;
        let members = founding.founders.iter().map(member).collect::<anyhow::Result<Vec<_>>>()?;

        let is_unknown = |node: &&NodeAddress| members.iter().all(|founder| founder.az != node.az);
        if let Some(NodeAddress { az, .. }) = self.config.nodes.iter().find(is_unknown) {
            return Err(Stop::Damaged.error(format!(
                "identity.toml is damaged, or the settings are wrong: the cluster has no founder in {az}. Correct \
                 `nodes`, or start with --rejoin to join as a new node"
            )));
        }

        let cluster = founding.cluster.clone();
        let configured = self.config.nodes.iter().map(NodeAddress::address).collect();
        let mut members = Members { cluster, me, members, configured, ..Members::default() };
        members.learn(&identity.successors, &identity.removed);

        let name = members.name_of(me);
        let dir = self.config.data_dir.display();
        if name != self.config.name() {
            bail!(
                "data directory {dir} belongs to the node {name}, not to {}: check data_dir and name",
                self.config.name()
            );
        }
        Ok(members)
    }

    async fn open_log(&self) -> anyhow::Result<Log> {
        let config = log::Config {
            dir: log_dir(&self.config),
            segment_bytes: self.config.log.segment_bytes,
            tail_bytes: self.config.log.tail_bytes,
            queue_bytes: self.config.log.queue_bytes,
            rewrite_bytes_per_second: self.config.log.rewrite_bytes_per_second,
            scrub_bytes_per_second: self.config.log.scrub_bytes_per_second,
            direct_writes: self.config.log.direct_writes,
        };

        let watermark = Watermark::new(
            self.config.data_dir.join(WATERMARK),
            &self.probe_responder.identity().nonce,
        );
        let is_ignored =
            planted!(ShortenedLogVotes) || planted!(ReturnsEmpty) || planted!(IgnoredFsyncError);
        let opened = Log::open_with(
            config,
            if is_ignored { None } else { Some(watermark) },
            self.world.disk.clone(),
            self.world.entropy.clone(),
            self.tasks.clone(),
            self.metrics.clone(),
        );
        let log = match opened.await {
            Ok(log) => log,
            Err(error) => {
                let error =
                    eligibility::judge_unopened(&self.directory, &self.probe_responder, error)
                        .await;
                return Err(error.context("opening the log"));
            }
        };

        if !self.probe_responder.identity().log_created {
            // A successor writes nothing until a leader reaches it, and a log without a file would
            // pass for a lost one.
            log.group(GroupId::META).settle().await.context("creating the log")?;
            self.probe_responder
                .change(&self.directory, |identity| identity.log_created = true)
                .await?;
        }
        Ok(log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_gone_only_when_it_is_not_there() {
        let dir = tempfile::tempdir().expect("a directory");
        let config: Config =
            toml::from_str("az = 'az-a'\nnodes = []\ndata_dir = ''").expect("settings");
        let config = Config { data_dir: dir.path().into(), ..config };
        let identity = Identity {
            format: 1,
            az: config.az.clone(),
            nonce: String::new(),
            log_created: true,
            founding: None,
            ..Identity::default()
        };
        let check = || check_log(&config, &World::real(), &identity).map_err(|e| format!("{e:#}"));
        let gone = check().expect_err("no log");
        assert!(gone.contains("is missing"), "{gone}");
        std::fs::write(log_dir(&config), "").expect("a file in its place");
        let refused = check().expect_err("no folder");
        assert!(refused.contains("Not a directory"), "{refused}");
        assert!(!refused.contains("missing"), "{refused}");
    }

    #[test]
    fn a_log_without_its_identity_does_not_join() {
        let dir = tempfile::tempdir().expect("a directory");
        let config: Config =
            toml::from_str("az = 'az-a'\nnodes = []\ndata_dir = ''").expect("settings");
        let config = Config { data_dir: dir.path().into(), join: true, ..config };
        let check = || check_log(&config, &World::real(), &Identity::default());
        std::fs::create_dir(log_dir(&config)).expect("created");
        check().expect("an empty log");
        std::fs::write(log_dir(&config).join("1.seg"), "").expect("written");
        assert!(check().expect_err("a foreign log").to_string().contains("no identity"));
    }
}
