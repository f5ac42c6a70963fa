//! Starts the audit log's file, and the copy of its lines in a stream.
//!
//! Invariant: the copy is written without a call, so it causes no events of its own.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, watch};
use tristream_base::entropy::Entropy;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_operations::Handles;
use tristream_proto::domain::{CallId, Origin, PartitionKey, Record, StreamName};
use tristream_router::Error;
use tristream_services::audit::Audit;
use tristream_services::audit::file::Writer;

use crate::config::Config;

/// Lines that wait for the stream, and the most in one put.
const WAITING_LINES: usize = 16_384;
const PUT_LINES: usize = 100;
const DEADLINE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);
const SUBJECT: &str = "audit_stream";

/// Copies lines into the stream.
pub(super) struct Copier {
    stream: StreamName,
    zone: String,
    lines: mpsc::Receiver<String>,
    metrics: Arc<Metrics>,
}

/// The audit log, and its copier if the settings name a stream.
pub(super) fn start(
    config: &Config,
    metrics: &Arc<Metrics>,
    tasks: &Tasks,
) -> (Audit, Option<Copier>) {
    let (audit, lines) = Audit::new(config.audit_data_calls, metrics.dropped_audit_events());
    let copying = config.audit_stream.clone().map(|stream| {
        let (copies, lines) = mpsc::channel(WAITING_LINES);
        (copies, Copier { stream, zone: config.name().to_owned(), lines, metrics: metrics.clone() })
    });
    let (copies, copier) = copying.unzip();
    let dir = config.data_dir.join("audit");
    let writer = Writer { audit: audit.clone(), lines, dir, copies, metrics: metrics.clone() };

    // The lines that wait must survive a restart, so each run borrows the same writer.
    let parts = (Arc::new(Mutex::new(writer)), tasks.stopping());
    let writing = tasks.restarting("audit log", parts, |(writer, stop)| async move {
        writer.lock().await.run(stop).await;
    });
    tasks.spawn_to_end(Kind::Helper, writing);
    (audit, copier)
}

impl Copier {
    pub(super) fn spawn(
        self,
        slot: watch::Receiver<Option<Arc<Handles>>>,
        entropy: Arc<dyn Entropy>,
        tasks: &Tasks,
    ) {
        let parts = (Arc::new(Mutex::new(self)), slot, entropy);
        tasks.spawn_loop("audit copy", parts, |(copier, slot, entropy)| async move {
            copier.lock().await.run(slot, entropy).await;
        });
    }

    async fn run(
        &mut self,
        mut slot: watch::Receiver<Option<Arc<Handles>>>,
        entropy: Arc<dyn Entropy>,
    ) {
        let handles = slot.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let Some(handles) = handles else { return };
        let partition_key = PartitionKey::new(&self.zone).unwrap_or_else(PartitionKey::absent);
        let mut lines = Vec::new();
        while self.lines.recv_many(&mut lines, PUT_LINES).await > 0 {
            // With their origins, records that are put again are stored once.
            let call = CallId::minted(entropy.u64(), entropy.u64());
            let record = |(line, ordinal): (String, _)| Record {
                partition_key: partition_key.clone(),
                explicit_hash_key: None,
                data: line.into(),
                origin: Some(Origin::new(call, ordinal)),
            };
            let records: Vec<Record> = lines.drain(..).zip(0..).map(record).collect();
            while let Err(error) = self.put(&handles, records.clone()).await {
                let text =
                    format!("cannot copy the audit log into the stream {}: {error}", self.stream);
                self.metrics.warnings().set(SUBJECT, text);
                tokio::time::sleep(PAUSE).await;
            }
            self.metrics.warnings().clear(SUBJECT);
        }
    }

    async fn put(&self, handles: &Handles, records: Vec<Record>) -> Result<(), Error> {
        let stream = handles.router.view().streams.get(&self.stream).cloned();
        let stream = stream.ok_or_else(|| Error::StreamNotFound(self.stream.clone()))?;
        handles
            .puts
            .put(&stream, records, DEADLINE)
            .await
            .into_iter()
            .try_for_each(|it| it.map(drop))
    }
}
