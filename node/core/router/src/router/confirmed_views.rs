//! Finds streams in views of the metadata that a quorum has confirmed.
//!
//! Invariant: a stream is reported as missing only from a confirmed view, because this node's own
//! view may lag. Must not know what the caller does with the stream.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, StreamName};
use tristream_state::metadata::{Stream, StreamStatus, View};

use crate::{Error, Router};

/// How long a read of the metadata waits for a confirmed view. After that the local view is used.
const FRESH_TIME: Duration = Duration::from_millis(500);
/// How long a change waits for a confirmed view. Longer than a failover takes.
const CONFIRM_TIME: Duration = Duration::from_secs(2);

/// A metadata view, and whether a quorum confirmed it.
#[derive(Clone, Debug)]
pub struct Fresh {
    /// The view.
    pub view: Arc<View>,
    /// Whether the view has every change that was acknowledged before the view was requested. If
    /// not, a stream may exist although the view lacks it.
    pub is_confirmed: bool,
    /// Which nodes do not respond, if that is why the view is unconfirmed.
    pub no_majority: Option<String>,
}

impl Fresh {
    /// The stream, or `None`. An error when the view lacks it and is not confirmed.
    pub fn find(&self, name: &StreamName) -> Result<Option<Arc<Stream>>, Error> {
        self.find_if(name, |_| true)
    }

    /// The stream, if it satisfies `wanted`. An error when the view has none and is not confirmed.
    pub fn find_if(
        &self,
        name: &StreamName,
        wanted: impl FnOnce(&Stream) -> bool,
    ) -> Result<Option<Arc<Stream>>, Error> {
        let found = self.view.stream(name).filter(|stream| wanted(stream)).cloned();
        if found.is_none() && !self.is_confirmed {
            let why = self.no_majority.as_deref().unwrap_or("no majority responded in time");
            let why =
                format!("{why}: cannot determine whether stream {name} exists, try again later");
            return Err(Error::Unavailable(why));
        }
        Ok(found)
    }
}

impl Router {
    /// A view that has every change that was acknowledged before this call, or the local view if no
    /// quorum responds in time.
    #[boxed]
    pub async fn fresh_view(&self) -> Fresh {
        self.fresh_view_within(self.with_round_trips(FRESH_TIME)).await
    }

    /// A view that has every change that was acknowledged before this call. Changes of a stream
    /// need one: a change names the incarnation that its view has, and the metadata group returns
    /// "not found" if the stream has another one by now. With an older view the caller would get
    /// that error for a stream that exists.
    ///
    /// # Errors
    /// No quorum of the metadata group answered in time. The caller may try again.
    #[boxed]
    pub async fn confirmed_view(&self) -> Result<Arc<View>, Error> {
        let fresh = self.fresh_view_within(CONFIRM_TIME).await;
        if !fresh.is_confirmed {
            let why = "no quorum of the metadata group can confirm which streams exist";
            return Err(self.explained(Error::Unavailable(why.to_owned()), "changed"));
        }
        Ok(fresh.view)
    }

    async fn fresh_view_within(&self, time: Duration) -> Fresh {
        let until = Instant::now() + time;
        let nodes = self.members().ids();
        let is_confirmed = match self.barrier(GroupId::META, &nodes, until).await {
            Ok(index) => {
                let left = until.saturating_duration_since(Instant::now());
                self.inner.metadata.wait_applied(index, left).await
            }
            Err(_) => false,
        };
        Fresh { view: self.view(), is_confirmed, no_majority: self.no_majority() }
    }

    /// The error for a caller that found `stream`, when this node's view has it as deleted. Asks a
    /// quorum first: the stream may have been recreated, which this view has yet to learn.
    #[boxed]
    pub async fn confirm_gone(&self, stream: &Stream, left: Duration) -> Error {
        let lives = |known: &Stream| known.status != StreamStatus::Deleting;
        let fresh = self.fresh_view_within(left.min(self.with_round_trips(FRESH_TIME))).await;
        match fresh.find_if(&stream.name, lives) {
            Ok(None) => Error::StreamNotFound(stream.name.clone()),
            Ok(Some(_)) => {
                Error::Unavailable(format!("stream {} was deleted and re-created", stream.name))
            }
            Err(error) => error,
        }
    }

    /// The stream of this name. When this node does not know it, it asks the metadata leader before
    /// it returns `None`.
    pub async fn stream(&self, name: &StreamName) -> Result<Option<Arc<Stream>>, Error> {
        if let Some(stream) = self.view().stream(name) {
            return Ok(Some(stream.clone()));
        }
        self.fresh_view().await.find(name)
    }
}
