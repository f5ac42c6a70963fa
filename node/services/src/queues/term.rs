//! Serves the queues while this node leads the tables' group.
//!
//! Calls change the ledger at once, and then wait for the batch that holds their changes. One batch
//! is in flight at a time. Invariant: a failed batch ends the term, and the next one begins from
//! the replicated state.

use std::sync::Arc;
use std::time::Duration;

use crate::table_group;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tristream_base::metrics::Metrics;
use tristream_base::planted;
use tristream_base::tasks::{Kind, Tasks};
use tristream_queues::{self as queues, Action, Ledger};
use tristream_raft::ProposeError;
use tristream_state::metadata::{Queue, Stream};

use super::calls::{Call, Obstacle, Reply};
use super::supply::Supply;
use super::upkeep::{Gauges, TICK};
use super::{Queues, Term};

const RETRY_PAUSE: Duration = Duration::from_millis(20);

impl Queues {
    /// Serves queues whenever this node leads the tables' group. It does nothing before the cluster
    /// has a queue.
    pub fn start(&self, metrics: &Metrics, tasks: &Tasks) {
        let gauges = Gauges::default();
        metrics.register_collector(gauges.clone());
        tasks.spawn(Kind::Appender, self.clone().follow_tables(gauges, tasks.clone()));
    }

    async fn follow_tables(self, gauges: Gauges, tasks: Tasks) {
        if self.router.watch_view().wait_for(|view| !view.queues.is_empty()).await.is_err() {
            return;
        }
        // A partial backup can have queues and lack the tables.
        while self.tables.create_group(Instant::now() + TICK).await.is_err() {
            sleep(TICK).await;
        }
        let mut replicas = watch::Receiver::clone(&self.tables.replica);
        while let Ok(Some(tables)) = replicas.wait_for(Option::is_some).await.map(|it| it.clone()) {
            // The replica may be reopened meanwhile.
            let _ = timeout(TICK, tables.watch_leader().wait_for(|it| it.ready_here)).await;
            if let Ok(number) = tables.leading_term() {
                self.lead_queues(&tables, number, &gauges, &tasks).await;
                gauges.set(&self.router, Vec::new());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn lead_queues(
        &self,
        tables: &table_group::Handle,
        number: u64,
        gauges: &Gauges,
        tasks: &Tasks,
    ) {
        let term = Arc::new(Term {
            router: self.router.clone(),
            reads: self.reads.clone(),
            queues: self.clone(),
            tasks: tasks.clone(),
            ended: CancellationToken::new(),
            supplies: Mutex::default(),
            number,
            ledger: Mutex::new(tables.queue_ledger()),
            begun: Instant::now(),
            waiting: Mutex::new(Some(Vec::new())),
            wake: Notify::new(),
        });
        self.service.begin_term(&term);

        let mut replicas = watch::Receiver::clone(&self.tables.replica);
        replicas.mark_unchanged();
        let tend = async {
            while tables.leading_term().is_ok_and(|now| now == number) {
                term.tend(gauges);
                tasks.tick(TICK).await;
            }
        };
        let mut leadership = tables.watch_leader();
        tokio::select! {
            biased;
            _ = leadership.wait_for(|it| !it.ready_here || it.term != number) => {}
            _ = replicas.changed() => {}
            error = term.write(tables) => tracing::debug!(%error, "cannot commit the changes of the queues"),
            () = tend => {}
            () = term.follow_metadata() => {}
        }
        term.ended.cancel();
        term.waiting.lock().take();
    }
}

impl Term {
    pub(super) fn is_current(&self, number: u64) -> bool {
        self.number == number && !self.ended.is_cancelled()
    }

    pub(super) fn with_ledger<T>(&self, work: impl FnOnce(&mut Ledger) -> T) -> T {
        let mut ledger = self.ledger.lock();
        ledger.set_elapsed(self.begun.elapsed().as_millis() as u64);
        work(&mut ledger)
    }

    /// Works on a queue that exists and has started. The view is read under the lock, so it never
    /// goes back.
    pub(super) fn with_queue<T>(
        &self,
        id: u64,
        work: impl FnOnce(&mut queues::Queue, &Queue, &Arc<Stream>) -> T,
    ) -> Option<T> {
        self.with_ledger(|ledger| {
            let view = self.router.view();
            let queue = view.queues.get(&id)?;
            Some(work(
                ledger.queue(id, queue.receives_max)?,
                queue,
                view.streams.get(&queue.stream)?,
            ))
        })
    }

    /// Requests a commit of the pending changes, without waiting for it.
    pub(super) fn flush(&self) {
        self.wake.notify_one();
    }

    /// Waits until the changes so far are committed. Without any, it still proves that this node
    /// leads.
    pub(super) async fn commit(&self) -> Result<(), ProposeError> {
        let (sender, committed) = oneshot::channel();
        let unknown = || ProposeError::Unknown("the queues have another leader".to_owned());
        self.waiting.lock().as_mut().ok_or_else(unknown)?.push(sender);
        self.flush();
        committed.await.map_err(|_| unknown())
    }

    async fn write(&self, tables: &table_group::Handle) -> ProposeError {
        loop {
            self.wake.notified().await;
            // Take the waiting calls before the batch, so that the batch includes all their
            // changes.
            let waiting = self.waiting.lock().replace(Vec::new()).unwrap_or_default();
            let batch = self.with_ledger(|it| {
                (!waiting.is_empty() || it.needs_commit()).then(|| it.take_batch())
            });
            if let Some(batch) = batch
                && let Err(error) = tables.commit_queues(batch, self.number).await
            {
                return error;
            }
            waiting.into_iter().for_each(|call| _ = call.send(()));
        }
    }

    pub(super) async fn serve(self: &Arc<Self>, call: &Call) -> Result<Reply, ProposeError> {
        let Some(id) = call.queue else {
            let _ = timeout(TICK, self.observe_shards()).await;
            let counts = self.counts().into_iter().map(|(queue, counts)| (queue.id, counts));
            return Ok(Reply { counts: counts.collect(), ..Reply::default() });
        };
        let reply = if call.entries.is_empty() {
            self.receive(id, call).await
        } else {
            self.settle(id, call)
        };
        let Some(reply) = reply else {
            return match self.router.view().queues.get(&id) {
                Some(queue) => {
                    Err(ProposeError::Unavailable(format!("queue {} is starting", queue.name)))
                }
                None => Ok(Reply { obstacle: Some(Obstacle::Deleted(())), ..Reply::default() }),
            };
        };
        if !reply.delivered.is_empty() && planted!(DeliverBeforeCommit) {
            return Ok(reply);
        }
        if !reply.delivered.is_empty() || !reply.accepted.is_empty() {
            self.commit().await?;
        }
        Ok(reply)
    }

    async fn receive(self: &Arc<Self>, id: u64, call: &Call) -> Option<Reply> {
        let until = Instant::now() + call.wait();
        self.with_queue(id, |_, _, _| ())?;
        let supply = self.supplies.lock().entry(id).or_insert_with(|| Supply::new(id)).clone();
        let taken =
            timeout_at(until, self.ended.run_until_cancelled(supply.take(self, call))).await;
        if let Ok(delivered) = taken {
            return Some(Reply { delivered: delivered??, ..Reply::default() });
        }
        let is_full = self.with_queue(id, |state, _, _| state.is_full() && !call.is_dead)?;
        let obstacle =
            if is_full { Some(Obstacle::Full(())) } else { supply.obstacle(call.is_dead) };
        Some(Reply { obstacle, ..Reply::default() })
    }

    fn settle(&self, id: u64, call: &Call) -> Option<Reply> {
        let accepted = self.with_queue(id, |state, _, _| {
            Vec::from_iter(call.entries.iter().map(|entry| {
                let mut handle = entry.handle;
                let action = entry.action();
                if matches!(action, Action::Hide { .. }) && planted!(StaleHandleExtends) {
                    handle.token = state.delivery(handle.place).map_or(0, |it| it.token);
                }
                state.settle(handle, action)
            }))
        })?;
        Some(Reply { accepted, ..Reply::default() })
    }
}
