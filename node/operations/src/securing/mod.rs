//! Takes a node through the stages of securing, and through rotations of the secret.
//!
//! ```text
//!  Open  --all nodes have the secret---------------------> Trial
//!  Trial --all nodes connect over TLS, and someone asks--> Enforced
//! ```
//!
//! A node accepts TLS as soon as it has the secret, so no step needs downtime. Invariants: a step
//! is proposed only when every node has saved the one before, and a node never drops the secret
//! under which the metadata stores its keys. Must not know what a stage means for a call
//! (`access`).

mod admin;
mod saved;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio::time::sleep;
use tristream_base::entropy::Entropy;
use tristream_base::identity::LockedDirectory;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::trust::{Held, Posture, Stage, Trust};
use tristream_base::world::World;
use tristream_boxed::boxed;
use tristream_proto::wire;
use tristream_router::{Error, Router};
use tristream_security::authority::NodeTls;
use tristream_security::{Lineage, NONCE_BYTES, Secrets};
use tristream_services::access::Guard;
use tristream_services::stream_admin::StreamAdmin;
use tristream_services::tables::Tables;
use tristream_state::metadata::{Command, View, cluster_version};

use saved::SecretFile;

use crate::Handles;

pub use saved::{FILE, Saved};

/// The pause between two checks of the secret file, and between two attempts to take a step.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const STEP_EVERY: Duration = Duration::from_millis(250);
const DEADLINE: Duration = Duration::from_secs(10);
/// How long a node may take to apply the entry that it is asked about.
const APPLY_TIME: Duration = Duration::from_secs(1);

/// What the settings say.
pub struct Settings {
    /// This node's zone.
    pub zone: String,
    /// The secret file, if they name one.
    pub secret_file: Option<std::path::PathBuf>,
    /// Whether the node asks for the cluster to be enforced.
    pub secure: bool,
}

/// Keeps the [`Trust`] of a node in step with its files and with the metadata.
pub struct Keeper {
    settings: Settings,
    directory: Arc<LockedDirectory>,
    file: SecretFile,
    trust: Trust,
    entropy: Arc<dyn Entropy>,
    metrics: Arc<Metrics>,
    /// What is on the disk. The lock also orders the changes of the posture.
    saved: Mutex<Saved>,
}

impl Keeper {
    /// Reads the files, and sets `trust` before the node serves anyone. `is_new` says that the
    /// directory belongs to no cluster yet.
    #[boxed]
    pub async fn open(
        settings: Settings,
        (directory, is_new): (Arc<LockedDirectory>, bool),
        trust: Trust,
        world: &World,
        metrics: Arc<Metrics>,
    ) -> anyhow::Result<Keeper> {
        let path = settings.secret_file.clone().unwrap_or_else(|| directory.path().join("secret"));
        let file = SecretFile { disk: world.disk.clone(), path };
        let secrets = file.read().await?;
        let saved = Saved::load(&directory).await?;
        ensure!(
            secrets.is_some() || !settings.secure || saved != Saved::OPEN,
            "--secure requires the cluster secret, but {} is missing. Give all nodes the same file, which `openssl rand \
             -hex 32` can make",
            file.path.display()
        );
        let stage = if is_new && saved.stage <= Some(Stage::Open) {
            secrets.is_none().then_some(Stage::Open)
        } else {
            saved.check(secrets.as_ref(), &file.path).map(|()| saved.stage)?
        };
        let entropy = world.entropy.clone();
        let saved = Mutex::new(saved);
        let keeper = Keeper { settings, directory, file, trust, entropy, metrics, saved };
        keeper.put_in_force(&mut *keeper.saved.lock().await, stage, secrets).await?;
        Ok(keeper)
    }

    /// Enforces security until the metadata says otherwise, because the directory's data was set
    /// aside and its saved stage may be equally stale.
    #[boxed]
    pub async fn forget_stage(&self) -> anyhow::Result<()> {
        let mut saved = self.saved.lock().await;
        let secrets = self.trust.now().secrets().cloned();
        match secrets {
            Some(_) if saved.stage != Some(Stage::Enforced) => {
                self.put_in_force(&mut saved, None, secrets).await
            }
            _ => Ok(()),
        }
    }

    /// Follows the metadata from now on. When this returns, the stage of the node's current view is
    /// in force.
    #[boxed]
    pub async fn start(
        self: Arc<Keeper>,
        handles: &Handles,
        guard: Arc<Guard>,
        is_restored: bool,
        tasks: &Tasks,
    ) -> anyhow::Result<Securing> {
        let Handles { router, tables, admin, .. } = handles.clone();
        self.follow(&router.view(), false).await?;
        let securing = Securing { keeper: self, router, tables, admin, guard, is_restored };
        let follower = securing.clone();
        let failing = tasks.clone();
        tasks.spawn(Kind::Boot, async move {
            let error = follower.follow_views().await;
            failing.failed(Kind::Boot, format!("{error:#}"));
        });
        tasks.spawn_loop("secret file", securing.clone(), Securing::follow_file);
        tasks.spawn_loop("securing", securing.clone(), Securing::take_steps);
        Ok(securing)
    }

    /// Adopts the stage of a view. A node that does not know the cluster's stage adopts a lower one
    /// than its own only from a view that `is_current`.
    async fn follow(&self, view: &View, is_current: bool) -> anyhow::Result<()> {
        let mut saved = self.saved.lock().await;
        let stage = view.security.stage();
        let secrets = self.trust.now().secrets().cloned();
        if let (Some(id), None) = (view.security.secret_id(), &secrets) {
            bail!(
                "the cluster is secured with the secret {id}, but {} is missing",
                self.file.path.display()
            );
        }
        let stage = match saved.stage {
            None if stage != Stage::Enforced && !is_current => return Ok(()),
            Some(own) if own >= stage => return Ok(()),
            _ => stage,
        };
        let kept = self.put_in_force(&mut saved, Some(stage), secrets).await;
        if kept.is_ok() {
            tracing::info!(?stage, "the node has reached another stage of security");
        }
        self.warn("security_stage", kept.err().map(|error| format!("{error:#}")));
        Ok(())
    }

    /// Adopts the secrets in the file, if it has changed.
    async fn reload(&self, view: &View) -> anyhow::Result<()> {
        let mut saved = self.saved.lock().await;
        match self.file.read().await? {
            Some(secrets) => self.accept(&mut saved, secrets, view, false).await,
            None if self.trust.now().held.is_none() => Ok(()),
            None => bail!(
                "{} is missing, and this node cannot restart without it",
                self.file.path.display()
            ),
        }
    }

    /// Adopts new secrets, unless the node would lose one that the cluster needs.
    async fn accept(
        &self,
        saved: &mut Saved,
        secrets: Secrets,
        view: &View,
        writes: bool,
    ) -> anyhow::Result<()> {
        if self.trust.now().secrets() == Some(&secrets)
            && saved.secrets == self.trust.now().secret_ids()
        {
            return Ok(());
        }
        if let Some(id) = view.security.secret_id().filter(|id| secrets.get(id).is_none()) {
            bail!(
                "the new secrets lack {id}, which the cluster still uses, so the node keeps the old ones"
            );
        }
        saved.check(Some(&secrets), &self.file.path)?;
        if writes && self.file.read().await.ok().flatten().as_ref() != Some(&secrets) {
            self.file.write(&secrets, &self.entropy.uuid()).await?;
        }
        self.put_in_force(saved, saved.stage, Some(secrets)).await
    }

    /// A stage takes effect even if it cannot be saved. The node then reports the one that it has
    /// saved.
    async fn put_in_force(
        &self,
        saved: &mut Saved,
        stage: Option<Stage>,
        secrets: Option<Secrets>,
    ) -> anyhow::Result<()> {
        let held = secrets.map(|secrets| {
            let tls =
                NodeTls::new(&secrets, &self.settings.zone).map_err(|error| anyhow!(error))?;
            anyhow::Ok(Arc::new(Held { secrets, tls }))
        });
        let at_least = if saved.stage.is_some() { self.trust.stage() } else { Stage::Open };
        let posture = Posture {
            is_provisional: stage.is_none(),
            stage: stage.unwrap_or(Stage::Enforced).max(at_least),
            held: held.transpose()?,
        };
        let new = Saved { stage, secrets: posture.secret_ids() };
        let is_exposed =
            posture.held.is_some() && self.file.path.starts_with(self.directory.path());
        let warning = "the cluster secret lies in the data directory, so a stolen disk reveals encrypted records: move \
                       it, and set secret_file";
        self.warn("secret_place", is_exposed.then(|| warning.to_owned()));
        self.trust.set(posture);
        if new != *saved {
            new.save(&self.directory).await?;
            *saved = new;
        }
        Ok(())
    }

    fn warn(&self, subject: &str, text: Option<String>) {
        match text {
            Some(text) => self.metrics.warnings().set(subject, text),
            None => self.metrics.warnings().clear(subject),
        }
    }
}

/// The security of a node that has joined its cluster. Clones are handles.
#[derive(Clone)]
pub struct Securing {
    keeper: Arc<Keeper>,
    router: Router,
    tables: Tables,
    admin: StreamAdmin,
    guard: Arc<Guard>,
    /// Whether the cluster began with restored metadata.
    is_restored: bool,
}

impl Securing {
    /// This node's security state, as saved in its files.
    #[boxed]
    pub async fn posture(&self, request: wire::GetPostureRequest) -> wire::Posture {
        self.router.applied(request.applied_min, Instant::now() + APPLY_TIME).await;
        let applied = self.router.view().applied;
        let Saved { stage, secrets } = self.keeper.saved.lock().await.clone();
        let members = self.router.members();
        let me = members.get(members.me);
        wire::Posture {
            az: members.name_of(members.me),
            peer: me.map(|me| me.peer.clone()).unwrap_or_default(),
            kinesis: me.map(|me| me.kinesis.clone()).unwrap_or_default(),
            has_responded: true,
            stage: wire::Stage::from(stage.unwrap_or(Stage::Enforced)).into(),
            secret_ids: secrets,
            storage_key_ids: self.admin.storage_key_ids(),
            has_local_storage_keys: self.admin.has_local_storage_keys(),
            applied,
            refusals: if request.with_refusals {
                self.guard.parts.audit.refusals()
            } else {
                Vec::new()
            },
        }
    }

    /// The postures of all nodes, by zone.
    async fn postures(&self, request: wire::GetPostureRequest) -> Vec<wire::Posture> {
        let (mut all, own) = futures::join!(self.router.postures(request), self.posture(request));
        all.push(own);
        all.sort_by(|one, other| one.az.cmp(&other.az));
        all
    }

    /// Ends the trial, if all nodes connect over TLS.
    #[boxed]
    pub async fn enforce(&self) -> Result<(), Error> {
        if self.router.view().security.is_enforced {
            return Ok(());
        }
        self.check_all("has not begun the trial", |node| node.stage() >= wire::Stage::Trial)
            .await?;

        // A cluster that never served without keys has no clients yet that depend on plain HTTP.
        let knows_required_tls =
            self.router.view().cluster_version >= cluster_version::REQUIRED_TLS;
        let is_new = knows_required_tls && self.is_founding().await;
        let command = if is_new { Command::EnforceWithTls } else { Command::Enforce };
        self.router.commit(&command, DEADLINE).await.map(drop)
    }

    /// Makes the newest secret the current one, if it is the newest on all nodes.
    async fn adopt(&self, secrets: &Secrets) -> Result<(), Error> {
        let new = secrets.newest();
        let security = &self.router.view().security;
        let lacks = format!("does not have the secret {} as its newest", new.id());
        self.check_all(&lacks, |node| node.secret_ids.first().is_some_and(|id| id == new.id()))
            .await?;
        let lineage = match &security.lineage {
            None => Lineage::first(new),
            Some(_) => {
                security.keyring(Some(secrets)).map_err(Error::Invalid)?.rotate(new, self.nonce())
            }
        };
        let replaces = security.secret_id().map(str::to_owned);
        self.router.commit(&Command::AdoptSecret { replaces, lineage }, DEADLINE).await.map(drop)
    }

    async fn check_all(
        &self,
        lack: &str,
        is_ready: impl Fn(&wire::Posture) -> bool,
    ) -> Result<(), Error> {
        let nodes = self.postures(wire::GetPostureRequest::default()).await;
        match nodes.iter().find(|node| !is_ready(node)) {
            None => Ok(()),
            Some(node) if node.has_responded => {
                Err(Error::Unavailable(format!("{} {lack}", node.az)))
            }
            Some(node) => Err(Error::Unavailable(format!("{} does not respond", node.az))),
        }
    }

    fn nonce(&self) -> [u8; NONCE_BYTES] {
        let mut nonce = [0; NONCE_BYTES];
        self.keeper.entropy.fill(&mut nonce);
        nonce
    }

    /// Whether this node joined or restored a cluster whose stage it does not know yet. A founder
    /// with a secret founds an enforced one.
    async fn is_guessing(&self) -> bool {
        let members = self.router.members();
        let is_unknown = self.keeper.saved.lock().await.stage.is_none();
        is_unknown
            && (members.is_successor(members.me) || self.is_restored)
            && !self.keeper.settings.secure
    }

    /// Whether this node founds its cluster with a secret, and has not seen it enforced yet.
    async fn is_founding(&self) -> bool {
        let members = self.router.members();
        let is_unknown = self.keeper.saved.lock().await.stage.is_none();
        is_unknown && !members.is_successor(members.me) && !self.is_restored
    }

    /// Returns only if the node must stop.
    async fn follow_views(self) -> anyhow::Error {
        let mut views = self.router.watch_view();
        loop {
            let is_guessing = self.is_guessing().await;
            let is_current = is_guessing && self.router.fresh_view().await.is_confirmed;
            let view = views.borrow_and_update().clone();
            if let Err(error) = self.keeper.follow(&view, is_current).await {
                return error;
            }
            let is_unsaved = self.keeper.saved.lock().await.stage < Some(view.security.stage());
            tokio::select! {
                Ok(()) = views.changed() => {}
                () = sleep(STEP_EVERY), if is_unsaved => {}
                else => std::future::pending().await,
            }
        }
    }

    async fn follow_file(self) {
        let keeper = &self.keeper;
        if keeper.settings.secret_file.is_none() {
            keeper.trust.when(|posture| posture.held.is_some()).await;
        }
        loop {
            sleep(LOOK_EVERY).await;
            let followed = keeper.reload(&self.router.view()).await;
            keeper.warn("secret_file", followed.err().map(|error| format!("{error:#}")));
        }
    }

    /// Every node proposes the next step, because any of them may be the one that was asked to.
    async fn take_steps(self) {
        let mut views = self.router.watch_view();
        let mut postures = self.keeper.trust.watch();

        loop {
            let view = views.borrow_and_update().clone();
            let posture = postures.borrow_and_update().clone();
            let is_founder =
                self.keeper.saved.lock().await.stage.is_none() && !self.is_guessing().await;
            let wishes = (self.keeper.settings.secure || is_founder) && !view.security.is_enforced;

            let step = match posture.secrets() {
                None => None,
                Some(_) if view.cluster_version < cluster_version::SECURITY => None,
                Some(it) if view.security.secret_id() != Some(it.newest().id()) => {
                    Some(self.adopt(it).await)
                }
                Some(_) if wishes => Some(self.enforce().await),
                Some(_) => None,
            };

            let obstacle = match &step {
                Some(Err(Error::Unavailable(why))) => {
                    Some(format!("securing the cluster waits, because {why}"))
                }
                _ => None,
            };
            self.keeper.warn("securing", obstacle);

            tokio::select! {
                Ok(()) = views.changed() => {}
                Ok(()) = postures.changed() => {}
                () = sleep(STEP_EVERY), if step.is_some() => {}
                else => return,
            }
        }
    }
}
