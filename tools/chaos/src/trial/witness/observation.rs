//! Notes what one call has done.
//!
//! Invariant: a call that gets no response is noted as such, also if its program has gone.

use bytes::BytesMut;
use http::response::Parts;
use tristream_checker::history::Name;
use tristream_checker::recording::trial::testimony::{Caller, Outcome, Read};
use tristream_client::Client;
use tristream_client::domain::StreamName;

use super::decoding::{Asked, Call, Reply};
use crate::load::subscriber::next_payload;
use crate::trial::notebook::{Notebook, Pending};

#[derive(Clone)]
pub(super) struct Observer {
    pub(super) notebook: Notebook,
    pub(super) client: Client,
    pub(super) stream: StreamName,
}

/// One run of one program, by their numbers in the notebook.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) program: usize,
    pub(super) run: usize,
}

pub(super) struct Observation {
    observer: Observer,
    program: usize,
    caller: Caller,
    call: Call,
    put: Option<Pending>,
    has_response: bool,
    /// The beginning of the next event of a subscription.
    events: BytesMut,
}

impl Observer {
    pub(super) fn begin(&self, Origin { program, run }: Origin, mut call: Call) -> Observation {
        let mut notes = self.notebook.lock();
        let caller = notes.begin_call(program, run);
        if call.stream.as_ref().is_some_and(|stream| stream != self.stream.plain()) {
            call.asked = Asked::Other;
        }

        let mut put = None;
        if let Asked::Put(sent) = &mut call.asked {
            put = Some(notes.begin_put(caller, call.invocation.as_deref(), std::mem::take(sent)));
        }

        let observer = self.clone();
        let events = BytesMut::new();
        Observation { observer, program, caller, call, put, has_response: false, events }
    }

    /// The user records of an aggregate count by the range of the shard that has stored it.
    async fn learn_ranges(&self, outcomes: &[Outcome]) {
        let is_new = |outcome: &Outcome| matches!(outcome, Outcome::Stored(at) if !self.notebook.lock().ranges.contains_key(&at.shard));
        if !outcomes.iter().any(is_new) {
            return;
        }

        // Without the range, all user records count as stored.
        if let Ok(stream) = Box::pin(self.client.describe_stream(&self.stream)).await {
            let shards = stream.map.shards().iter();
            let ranges = shards.map(|shard| (Name::from(shard.id.to_string()), shard.range));
            self.notebook.lock().ranges.extend(ranges);
        }
    }
}

impl Observation {
    /// Notes a response that is no stream of events.
    pub(super) async fn end(&mut self, head: &Parts, body: &[u8]) {
        let reply = Reply::of(head, body);
        self.has_response = true;
        self.note_failure(&reply);

        let Some(put) = &self.put else { return self.end_read(reply) };
        let outcomes = reply.outcomes(put.count());
        self.observer.learn_ranges(&outcomes).await;
        self.end_put(&outcomes);
    }

    fn note_failure(&self, reply: &Reply) {
        let mut notes = self.observer.notebook.lock();
        notes.testimony.runs[self.caller.run].has_met_failure |= reply.is_transient();

        if let Some(stream) = &self.call.stream
            && reply.exception() == Some("ResourceNotFoundException")
            && self.call.operation != "DescribeStreamConsumer"
        {
            let region = self.call.region.as_deref().unwrap_or("the cluster's region");
            notes.misdirected =
                Some(format!("{} found no stream {stream} in {region}", self.caller));
        }
    }

    fn end_put(&mut self, outcomes: &[Outcome]) {
        let Some(put) = self.put.take() else { return };
        let mut notes = self.observer.notebook.lock();
        let has_failure =
            outcomes.iter().any(|it| !matches!(it, Outcome::Stored(_) | Outcome::Refused));
        notes.testimony.runs[self.caller.run].has_met_failure |= has_failure;
        notes.end_put(put, outcomes);
    }

    fn end_read(&self, reply: Reply) {
        let notebook = &self.observer.notebook;
        let has_succeeded = reply.exception().is_none();

        match &self.call.asked {
            Asked::List { sent_token } if has_succeeded => {
                let got_token = reply.text("NextToken").is_some();
                self.note(Read::Listed { sent_token: *sent_token, got_token });
            }
            Asked::Open(shard, begin) if has_succeeded => {
                self.learn_iterator(reply.text("ShardIterator"), *shard);
                self.note(Read::Opened(*shard, *begin));
            }
            Asked::GetRecords { iterator } => {
                let shard = notebook.lock().iterators.get(iterator).copied();
                if let Some(shard) = shard {
                    self.end_get_records(shard, reply);
                }
            }
            Asked::Save { table, positions } if has_succeeded => {
                for at in positions {
                    // Other numbers are of other streams, or are no checkpoints.
                    let is_checkpoint = notebook.lock().testimony.reads.has_delivered(*at);
                    let ended = notebook.lock().calls;
                    if is_checkpoint {
                        self.note(Read::Saved { table: table.clone(), at: *at, ended });
                    }
                }
            }
            _ => {}
        }
    }

    fn end_get_records(&self, shard: Name, reply: Reply) {
        const NEXT: &str = "NextShardIterator";

        self.learn_iterator(reply.text(NEXT), shard);
        if reply.exception() == Some("ExpiredIteratorException") {
            self.note(Read::Expired(shard));
        } else if let Some(page) = reply.page(NEXT) {
            self.note(Read::Got(shard, page));
        }
    }

    fn learn_iterator(&self, token: Option<&str>, shard: Name) {
        self.observer
            .notebook
            .lock()
            .iterators
            .extend(token.map(|token| (token.to_owned(), shard)));
    }

    /// Notes that the response is a stream of events.
    pub(super) fn subscribed(&mut self) {
        self.has_response = true;
        if let Asked::Open(shard, begin) = self.call.asked {
            self.note(Read::Opened(shard, begin));
        }
    }

    /// Notes the events that these bytes complete.
    pub(super) fn see_events(&mut self, bytes: &[u8]) {
        let Asked::Open(shard, _) = self.call.asked else { return };
        self.events.extend_from_slice(bytes);

        // The program reports bytes that are no events.
        while let Ok(Some(payload)) = next_payload(&mut self.events) {
            if let Some(page) = Reply::of_event(&payload).page("ContinuationSequenceNumber") {
                self.note(Read::Got(shard, page));
            }
        }
    }

    fn note(&self, read: Read) {
        let operation = Name::of(&self.call.operation);
        self.observer.notebook.lock().add_read(self.program, self.caller, operation, read);
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        if !self.has_response {
            self.observer.notebook.lock().testimony.runs[self.caller.run].has_met_failure = true;
        }
        let count = self.put.as_ref().map_or(0, Pending::count);
        self.end_put(&vec![Outcome::Unknown; count]);
    }
}
