//! Collects what the witness sees and what the programs print, as it happens.
//!
//! Invariant: a put is noted before it goes on to the cluster, and a response before the program
//! gets it.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;
use tristream_checker::history::Name;
use tristream_checker::recording::trial::testimony::{
    Caller, Content, End, IdRule, OpenPut, Outcome, Puts, Read, ReadCall, Run, Testimony,
};
use tristream_client::domain::HashKeyRange;

use super::put_lines::PutLines;
use super::setting::Setting;

/// The number of the producer. The consumers follow.
pub(super) const PRODUCER: usize = 0;

#[derive(Clone)]
pub(super) struct Notebook(Arc<Mutex<Notes>>);

pub(super) struct Notes {
    /// It has no output yet.
    pub(super) testimony: Testimony,
    /// The newest run of each program.
    runs: Vec<usize>,
    /// How many calls have begun.
    pub(super) calls: u64,
    /// How many pages have had records, and the consumer that got the last one.
    pub(super) pages: u64,
    pub(super) last_reader: Option<usize>,
    pub(super) gate: Option<Gate>,
    /// The shard of each iterator.
    pub(super) iterators: HashMap<String, Name>,
    pub(super) ranges: HashMap<Name, HashKeyRange>,
    /// Whether the fault `double-put` may be active.
    pub(super) is_doubling: bool,
    /// A call that found no stream, in words.
    pub(super) misdirected: Option<String>,
    /// What the consumers have printed, or what the command of `--output` has listed.
    pub(super) output: Vec<String>,
    pub(super) kills: Vec<usize>,
    is_output_printed: bool,
    put_lines: PutLines,
    /// The calls, for people.
    log: File,
    failure: Option<io::Error>,
}

/// From the next page with records on, the consumers get no response until it is opened.
pub(super) struct Gate {
    pub(super) pages: u64,
    pub(super) opened: CancellationToken,
}

/// A put without a response so far.
pub(super) struct Pending {
    caller: Caller,
    put: OpenPut,
    first_line: u64,
    sent: Vec<Content>,
    was_doubling: bool,
}

impl Pending {
    pub(super) fn count(&self) -> usize {
        self.sent.len()
    }
}

impl Notebook {
    /// Each program has a run from the start, which serves if it runs elsewhere.
    pub(super) fn new(
        setting: &Setting,
        consumers: usize,
        rule: IdRule,
        is_output_printed: bool,
    ) -> anyhow::Result<Notebook> {
        let create = |path: std::path::PathBuf| {
            File::create_new(&path).with_context(|| format!("cannot write {}", path.display()))
        };
        let runs = vec![Run::default(); 1 + consumers];

        Ok(Notebook(Arc::new(Mutex::new(Notes {
            runs: (0..runs.len()).collect(),
            testimony: Testimony { runs, puts: Puts::new(rule), ..Testimony::default() },
            calls: 0,
            pages: 0,
            last_reader: None,
            gate: None,
            iterators: HashMap::new(),
            ranges: HashMap::new(),
            is_doubling: false,
            misdirected: None,
            output: Vec::new(),
            kills: Vec::new(),
            is_output_printed,
            put_lines: PutLines::new(create(setting.puts())?, setting.stream.as_str())?,
            log: create(setting.dir.join("calls.log"))?,
            failure: None,
        }))))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Notes> {
        self.0.lock()
    }

    /// Waits until a response may go to a consumer.
    pub(super) async fn pass_gate(&self) {
        let opened = {
            let notes = self.lock();
            let closed = notes.gate.as_ref().filter(|gate| notes.pages > gate.pages);
            closed.map(|gate| gate.opened.clone())
        };
        if let Some(opened) = opened {
            opened.cancelled().await;
        }
    }
}

impl Notes {
    pub(super) fn name_of(&self, program: usize) -> Name {
        if program == PRODUCER { "producer".into() } else { format!("consumer-{program}").into() }
    }

    pub(super) fn run_of(&self, program: usize) -> usize {
        self.runs[program]
    }

    pub(super) fn begin_run(&mut self, program: usize) {
        self.runs[program] = self.testimony.runs.len();
        self.testimony.runs.push(Run { is_consumer: program != PRODUCER, ..Run::default() });
        self.log(format_args!("{} starts", self.name_of(program)));
    }

    pub(super) fn end_run(&mut self, program: usize, end: End) {
        self.testimony.runs[self.runs[program]].end = Some(end);
        if program != PRODUCER && end.is_abrupt() {
            self.kills.push(self.output.len());
        }
        self.log(format_args!("{} ends: {end:?}", self.name_of(program)));
    }

    pub(super) fn add_printed(&mut self, line: String) {
        if self.is_output_printed {
            self.testimony.puts.hear(&line);
            self.output.push(line);
        }
    }

    /// Replaces the output.
    pub(super) fn set_listed(&mut self, lines: Vec<String>) {
        let known = lines.iter().zip(&self.output).take_while(|(new, old)| new == old).count();
        for line in &lines[known..] {
            self.testimony.puts.hear(line);
        }
        self.output = lines;
    }

    pub(super) fn begin_call(&mut self, program: usize, run: usize) -> Caller {
        self.calls += 1;
        Caller { call: self.calls, program: self.name_of(program), run }
    }

    pub(super) fn begin_put(
        &mut self,
        caller: Caller,
        invocation: Option<&str>,
        sent: Vec<Content>,
    ) -> Pending {
        let first_line = self.put_lines.number(invocation, &sent);
        let written = self.put_lines.invoke(first_line, &sent);
        self.keep_failure(written);

        let put = self.testimony.puts.begin(caller, invocation, &sent);
        Pending { caller, put, first_line, sent, was_doubling: self.is_doubling }
    }

    pub(super) fn end_put(&mut self, pending: Pending, outcomes: &[Outcome]) {
        let Pending { caller, put, first_line, sent, was_doubling } = pending;
        let is_doubled = was_doubling || self.is_doubling;
        if is_doubled {
            // To the checkers of the cluster, the copy is that of a call with an unknown outcome.
            let unknown = vec![Outcome::Unknown; sent.len()];
            let written = self.put_lines.end(first_line, &unknown);
            let written = written.and(self.put_lines.invoke(first_line, &sent));
            self.keep_failure(written);
        }
        let written = self.put_lines.end(first_line, outcomes);
        self.keep_failure(written);
        self.testimony.puts.end(put, outcomes, &self.ranges, is_doubled);

        let stored = outcomes.iter().filter(|it| matches!(it, Outcome::Stored(_))).count();
        let failure = outcomes.iter().find(|it| !matches!(it, Outcome::Stored(_)));
        let failure = failure.map(|outcome| format!("; the first other one is {outcome:?}"));
        let failure = failure.unwrap_or_default();
        self.log(format_args!(
            "{caller}: a put stored {stored} of {} records{failure}",
            sent.len()
        ));
    }

    pub(super) fn add_read(&mut self, program: usize, caller: Caller, operation: Name, read: Read) {
        let call = ReadCall { caller, operation, read };
        if call.records().is_some() {
            self.pages += 1;
            self.last_reader = Some(program);
        }

        let words = call.to_string();
        if self.testimony.reads.add(call) {
            self.log(format_args!("{words}"));
        }
    }

    pub(super) fn log(&mut self, words: std::fmt::Arguments<'_>) {
        let now = tristream_cli::when::show(tristream_cli::when::now());
        let written = self.log.write_all(format!("{now} {words}\n").as_bytes());
        self.keep_failure(written);
    }

    fn keep_failure(&mut self, written: io::Result<()>) {
        if let Err(error) = written {
            self.failure.get_or_insert(error);
        }
    }

    /// Fails if a file lacks something.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        match &self.failure {
            Some(error) => anyhow::bail!("cannot record the calls: {error}"),
            None => Ok(()),
        }
    }
}
