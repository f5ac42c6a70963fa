//! The sessions on one leader's stream of entries: passes each request to its group, and sends back
//! the responses.
//!
//! Invariants: a group has at most one session on a stream, the newest; its responses are sent in
//! the order of its requests. Must not know what is in an entry.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::{Arc, Weak};

use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::async_runtime::MpscSender;
use tonic::Status;
use tristream_base::tasks::Kind;
use tristream_proto::wire;

use super::{Inbound, Responses, unreachable_response};
use crate::convert;
use crate::convert::Appended;
use crate::group::readers::Readers;
use crate::group::replica::Replica;
use crate::replication::peer_stream::{IN_FLIGHT_MAX, NO_SESSION};
use crate::runtime::queue;
use crate::types::Types;

type Requests = queue::Sender<openraft::raft::AppendEntriesRequest<Types>>;

/// The sessions of one stream.
pub(super) struct Sessions {
    inbound: Inbound,
    responses: Responses,
    /// By group: the session's id, and where its requests go.
    open: HashMap<u64, (u64, Requests)>,
}

impl Sessions {
    pub(super) fn new(inbound: Inbound, responses: Responses) -> Sessions {
        Sessions { inbound, responses, open: HashMap::new() }
    }

    pub(super) async fn take(&mut self, frame: wire::ReplicateFrame) {
        let group = frame.group;
        let session = frame.session;
        let request = match convert::from_wire_append(frame.append.unwrap_or_default()) {
            Ok(request) => request,
            Err(error) => return self.unreachable(group, session, error).await,
        };
        let requests = match self.open.get(&group).filter(|(id, _)| *id == session) {
            Some((_, requests)) => requests.clone(),
            None => match self.begin(group, session) {
                Ok(requests) => requests,
                Err(status) => return self.unreachable(group, session, status.message()).await,
            },
        };
        // The queue has room, because the peer keeps at most `IN_FLIGHT_MAX` requests in flight.
        if requests.send(request).await.is_err() {
            self.open.remove(&group);
            self.unreachable(group, session, "the group has stopped here").await;
        }
    }

    fn begin(&mut self, group: u64, id: u64) -> Result<Requests, Status> {
        // Drop the sessions of closed groups before the map grows.
        if self.open.len() == self.open.capacity() {
            self.open.retain(|_, (_, requests)| !requests.is_closed());
            self.open.reserve(self.open.len());
        }
        let peer = self.inbound.group(group)?;
        let (requests, received) = queue::channel(IN_FLIGHT_MAX);
        let session = Session {
            inbound: self.inbound.clone(),
            responses: self.responses.clone(),
            group,
            id,
            peer: Arc::downgrade(&peer),
            readers: peer.readers().clone(),
        };
        let appended = peer.stream_append(Box::pin(received));
        self.inbound.groups.tasks().spawn(Kind::Connection, session.respond(appended));
        self.open.insert(group, (id, requests.clone()));
        Ok(requests)
    }

    async fn unreachable(&self, group: u64, session: u64, why: impl std::fmt::Display) {
        let append = unreachable_response(&why.to_string());
        let response = self.inbound.response(group, session, append);
        // Fails when the peer has closed the stream.
        let _ = self.responses.send(Ok(response)).await;
    }
}

/// The side of a session that sends the responses.
struct Session {
    inbound: Inbound,
    responses: Responses,
    group: u64,
    id: u64,
    peer: Weak<dyn Replica>,
    readers: Readers,
}

impl Session {
    async fn respond(self, mut appended: BoxStream<'static, Result<Appended, String>>) {
        let Session { inbound, group, id, .. } = &self;
        let mut commit_can_wait = false;
        loop {
            let response = tokio::select! {
                biased;
                outcome = appended.next() => match outcome {
                    Some(Ok(appended)) => {
                        commit_can_wait = self.peer.upgrade().is_some_and(|it| it.commit_can_wait());
                        let response = convert::to_wire_appended(&appended);
                        inbound.response(*group, *id, wire::AppendAnswer { commit_can_wait, ..response })
                    }
                    Some(Err(reason)) => inbound.response(*group, *id, unreachable_response(&reason)),
                    None => break,
                },
                () = poll_fn(|cx| self.readers.poll_any(cx)), if commit_can_wait => {
                    commit_can_wait = false;
                    let outside = inbound.response(*group, NO_SESSION, wire::AppendAnswer::default());
                    wire::ReplicateAnswer { awaits_commit_in: Some(*id), ..outside }
                }
            };
            if self.responses.send(Ok(response)).await.is_err() {
                return;
            }
        }
        // Requests may have been waiting when the group closed.
        let ended = inbound.response(*group, *id, unreachable_response("the session has ended"));
        let _ = self.responses.send(Ok(ended)).await;
    }
}
