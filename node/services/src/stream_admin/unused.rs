//! Changes that a job of the stream prevents: its deletion, and the switch to provisioned mode.
//!
//! Jobs are in the tables and streams are in the metadata, so no single commit can decide a race
//! between the two.
//!
//! ```text
//!  change:   read the applied index --> find no job
//!            --> commit, unless a job was noted after that index
//!  new job:  store it in the tables --> note it in the metadata, unless the stream was changed
//!            --> else take it back
//! ```
//!
//! Invariant: the creation of a job and a change that it prevents never both succeed.

use std::time::Duration;

use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_router::Error;
use tristream_router::judge;
use tristream_state::metadata::{Command, Outcome, Stream};

use super::StreamAdmin;
use crate::tables::job_table;

impl StreamAdmin {
    /// Begins to delete a stream, which the caller took from a confirmed view, and waits until this
    /// node's view has the change.
    #[boxed]
    pub async fn delete_stream(&self, stream: &Stream, deadline: Duration) -> Result<(), Error> {
        self.outlast_arns(stream.settings.consumers.iter()).await;
        self.change_unused(stream, false, deletion(stream, true), deadline).await
    }

    /// Like `delete_stream`, but fails with `NotActive` if the stream has a registered consumer.
    #[boxed]
    pub async fn delete_stream_without_consumers(
        &self,
        stream: &Stream,
        deadline: Duration,
    ) -> Result<(), Error> {
        self.change_unused(stream, false, deletion(stream, false), deadline).await
    }

    /// Deletes the hidden stream of a DirectPut delivery. It does nothing if that delivery exists.
    #[boxed]
    pub async fn delete_abandoned_stream(
        &self,
        stream: &Stream,
        deadline: Duration,
    ) -> Result<(), Error> {
        self.outlast_arns(stream.settings.consumers.iter()).await;
        self.change_unused(stream, true, deletion(stream, true), deadline).await
    }

    /// Orders a job that was just stored against the changes that it prevents. Fails with
    /// `StreamNotFound` or `NotActive` if such a change came first.
    #[boxed]
    pub(crate) async fn note_job(&self, stream: &Stream, deadline: Duration) -> Result<(), Error> {
        let command =
            Command::NoteJob { name: stream.name.clone(), incarnation: stream.incarnation };
        self.change(command, stream.name.clone(), deadline).await
    }

    /// Commits the `command` for the index of a view, unless the stream has a channel. If it
    /// `spares_delivery`, it leaves the stream of an existing delivery alone.
    pub(super) async fn change_unused(
        &self,
        stream: &Stream,
        spares_delivery: bool,
        command: impl Fn(u64) -> Command,
        deadline: Duration,
    ) -> Result<(), Error> {
        let name = &stream.name;
        let until = Instant::now() + deadline;
        loop {
            let view = self.router.view();
            let current = view.streams.get(name).filter(|it| it.incarnation == stream.incarnation);
            self.tables.check_no_channel(current.map_or(stream, |it| it)).await?;
            if spares_delivery && job_table::direct_put_streams(&self.tables).await?.contains(name)
            {
                return Ok(());
            }
            let command = self.router.of_call(self.attempt, command(view.applied), name);
            let (index, outcome) = self.router.proposed(&command, until).await?;
            self.router.applied(index, until).await;
            if outcome != Outcome::StaleMap {
                return judge(outcome, name.clone());
            }
            if Instant::now() >= until {
                let why = "other calls kept creating channels or deliveries: nothing was changed, try again";
                return Err(Error::Unavailable(why.to_owned()));
            }
        }
    }
}

fn deletion(stream: &Stream, with_consumers: bool) -> impl Fn(u64) -> Command {
    let name = stream.name.clone();
    let incarnation = stream.incarnation;
    move |checked_at| Command::DeleteUnusedStream {
        name: name.clone(),
        incarnation,
        checked_at,
        with_consumers,
    }
}
