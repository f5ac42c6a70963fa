//! The end of a trial: it reads the stream back, lets the consumers finish, and gives the verdict.
//!
//! Invariant: a trial passes only if every provocation was carried out, the whole stream was read
//! back and processed, and some mistake was tested.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use serde_json::json;
use tokio::time::Instant;
use tristream_checker::history::{Shared, with};
use tristream_checker::recording::trial::testimony::Producer;
use tristream_checker::recording::trial::{Kind, Mistake, Status, Terms, Trial};
use tristream_checker::recording::{self, Judgement, Recording, Settings};
use tristream_checker::report::Proof;
use tristream_cli::{screen, when};

use super::setting::Setting;
use super::stage::{Stage, Stop};
use crate::cluster::eventually;
use crate::load::reading;
use crate::output::application::{coverage_in_words, promises_in_words};
use crate::output::junit::{Case, Outcome, Suite, of_application};
use crate::verify::INCONCLUSIVE;

/// Between two looks at what the consumers have left.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
/// A consumer that has gone past some records gets this long to come back to them.
const LATECOMERS_MAX: Duration = Duration::from_secs(15);

pub(super) struct Ruling {
    seed: u64,
    judged: Judgement,
    proof: Proof,
    stop: Option<Stop>,
}

/// The recordings that the trial has written.
struct Files {
    /// The puts that it has witnessed.
    puts: PathBuf,
    /// The faults, and what the stream holds.
    beside: [PathBuf; 2],
}

impl Files {
    /// A producer's own lines take the place of the witnessed puts.
    fn read(&self, stage: &Stage<'_>) -> anyhow::Result<Recording> {
        let mut paths = stage.journal.paths();
        if stage.kind_of_producer() != Producer::WithLines {
            paths.push(self.puts.clone());
        }
        paths.extend(self.beside.clone());

        let mut recording = Recording::read(&paths)?;
        recording.testimony = Some(stage.testimony());
        Ok(recording)
    }

    /// A producer may make puts that its lines do not show. The promises that then have no ruling
    /// get the one that the witnessed puts give.
    fn complete_by_witness(&self, judged: &mut Judgement) -> anyhow::Result<()> {
        if judged.foreign == 0 {
            return Ok(());
        }

        let paths = Vec::from_iter([&self.puts].into_iter().chain(&self.beside).cloned());
        let witnessed = recording::judge(&paths, &Settings::default())?;
        for (case, other) in judged.promises.iter_mut().zip(witnessed.promises) {
            let is_open = case.ruling == recording::Ruling::NotApplicable;
            if is_open && other.ruling == recording::Ruling::Held {
                *case = other;
            }
        }
        Ok(())
    }
}

impl Ruling {
    /// `stop` is what has ended the provocations early.
    pub(super) async fn of(
        stage: &mut Stage<'_>,
        setting: &Setting,
        terms: Terms,
        mut stop: Option<Stop>,
    ) -> anyhow::Result<Ruling> {
        stage.producer.stop().await?;
        stage.journal.catch_up()?;
        stage.journal.ignores_puts = true;

        let stored = setting.history("stored");
        Box::pin(read_back(stage, &stored)).await?;
        let files = Files { puts: setting.puts(), beside: [setting.faults(), stored] };

        let mut terms = Terms { interventions: Some(stage.interventions), ..terms };
        let is_complete = stop.is_none();
        if is_complete {
            stop = finish(stage, &files, &terms).await.err();
        }

        stage.stop_consumers().await?;
        stage.witness.close().await;
        stage.journal.catch_up()?;
        let mut is_output_known = true;
        if let Some(command) = &mut stage.output_command
            && let Err(error) = command.finish().await
        {
            is_output_known = false;
            stop = stop.filter(|stop| !matches!(stop, Stop::Unread(_))).or(Some(error.into()));
        }

        // A consumer is not to blame for the records that it had no time to reach.
        terms.all_processed &= stop.as_ref().is_none_or(|stop| matches!(stop, Stop::Unread(_)));
        let mut recording = files.read(stage)?;
        if !is_output_known && let Some(testimony) = &mut recording.testimony {
            testimony.output = None;
        }

        let mut judged = recording.judge(&Settings::default());
        if stage.kind_of_producer() == Producer::WithLines {
            files.complete_by_witness(&mut judged)?;
        }
        let proof = Proof::demanding(&recording, &judged, &terms);

        // A consumer may keep its last results until it is stopped.
        let has_reached_all = proof.application.as_ref().is_some_and(|it| it.unreached == 0);
        stop.take_if(|stop| is_complete && has_reached_all && matches!(stop, Stop::Unread(_)));
        Ok(Ruling { seed: stage.run.seed, judged, proof, stop })
    }

    pub(super) fn blames_cluster(&self) -> bool {
        !self.judged.is_clean()
    }

    /// Writes the report, prints the verdict, and returns the exit status.
    pub(super) fn publish(
        mut self,
        setting: &Setting,
        as_json: bool,
        suite: Option<&Suite<'_>>,
    ) -> anyhow::Result<ExitCode> {
        let (outcome, verdict) = self.conclusion();
        self.proof.verdict = verdict.lines().next().unwrap_or_default().to_owned();
        self.proof.clean = outcome == Outcome::Passed;
        let page = setting.dir.join("report.html");
        self.proof.write(&page)?;

        let Ruling { seed, judged, proof, .. } = &self;
        let trial = proof.application.as_ref();
        if let Some(suite) = suite {
            let mut cases = of_application::cases(judged, trial);
            cases.push(Case::of_run(outcome, verdict.clone()));
            suite.write(&cases)?;
        }

        let text = if as_json {
            let mut json = json!(judged);
            json["clean"] = json!(proof.clean);
            json["verdict"] = json!(verdict);
            json["seed"] = json!(seed);
            json["application"] = json!(trial);
            json["report"] = json!(page);
            json.to_string()
        } else {
            let promises = promises_in_words(judged);
            let mistakes = trial.map(coverage_in_words).unwrap_or_default();
            format!("\n{promises}\n\n{mistakes}\n\nreport: {}\n{verdict}", page.display())
        };
        // The exit status gives the verdict even if nobody reads this.
        let _ = screen::line(text);

        Ok(match outcome {
            Outcome::Passed => ExitCode::SUCCESS,
            Outcome::Failed => ExitCode::FAILURE,
            Outcome::Error | Outcome::Skipped => INCONCLUSIVE.into(),
        })
    }

    fn conclusion(&self) -> (Outcome, String) {
        let none = Trial::default();
        let trial = self.proof.application.as_ref().unwrap_or(&none);
        let why = self.stop.as_ref().map(Stop::why);

        let is_unknowable = |mistake: &Mistake| mistake.name == Kind::GapAtKill.name();
        if self.blames_cluster() || !trial.mistakes.iter().all(is_unknowable) {
            let early = why.map(|why| format!("\nThe trial ended early: {why}"));
            let verdict = screen::harmless(&self.proof.verdict);
            return (Outcome::Failed, format!("FAILED: {verdict}{}", early.unwrap_or_default()));
        }

        let count = |status| trial.coverage.iter().filter(|it| it.status == status).count();
        match &self.stop {
            Some(Stop::Failed(why) | Stop::Unread(why)) => {
                (Outcome::Failed, format!("FAILED: {why}"))
            }
            Some(Stop::Inconclusive(why)) => (Outcome::Error, format!("INCONCLUSIVE: {why}")),
            None if !trial.mistakes.is_empty() => {
                (Outcome::Error, format!("INCONCLUSIVE: {}", self.proof.verdict))
            }
            None if count(Status::Tested) + count(Status::Allowed) == 0 => {
                let first = trial.coverage.first().map(|row| format!(": {}", row.reason));
                let why = first.unwrap_or_default();
                (Outcome::Error, format!("INCONCLUSIVE: no mistake could be tested{why}"))
            }
            None => {
                let verdict = format!(
                    "PASSED: no mistake was found. Of {}, {} were tested, {} allowed, and {} not \
                     tested.",
                    trial.coverage.len(),
                    count(Status::Tested),
                    count(Status::Allowed),
                    count(Status::NotTested),
                );
                (Outcome::Passed, verdict)
            }
        }
    }
}

/// Records what the stream holds, independently of the programs.
async fn read_back(stage: &Stage<'_>, path: &Path) -> anyhow::Result<()> {
    let run = stage.run;
    let stream = stage.stream.as_str();
    run.say("reading the stream back");
    run.progress.begin("reading the stream back");

    let begun_ms = when::now().0;
    let history = Shared::default();
    let port = run.cluster.entrance();
    let read = eventually(async || reading::read_all(port, stream, "trial", &history).await);
    read.await.context("cannot read the stream back")?;

    let write = || {
        let mut file = BufWriter::new(File::create_new(path)?);
        with(&history, |history| recording::write(history, stream, begun_ms, &mut file))?;
        anyhow::Ok(file.flush()?)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Waits until the consumers have reached every stored record.
async fn finish(stage: &mut Stage<'_>, files: &Files, terms: &Terms) -> Result<(), Stop> {
    stage.run.progress.begin("waiting for the consumer to finish");
    let patience = stage.arguments.patience;
    let mut least = usize::MAX;
    let mut progressed = Instant::now();

    loop {
        let mut recording = files.read(stage)?;
        let judged = recording.judge(&Settings::default());
        let Trial { unreached, missing, .. } =
            Trial::of(&recording, &judged, terms).unwrap_or_default();

        let left = unreached.max(missing);
        if left < least {
            least = left;
            progressed = Instant::now();
        }

        let latecomers =
            if terms.output_is_unordered { patience } else { LATECOMERS_MAX.min(patience) };
        if left == 0 || unreached == 0 && progressed.elapsed() >= latecomers {
            return Ok(());
        }
        if progressed.elapsed() >= patience {
            return Err(stage.consumer_stalled(unreached));
        }
        stage.wait(LOOK_PAUSE).await?;
    }
}
