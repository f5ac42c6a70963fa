//! Takes a run from its plan to its verdict and its files.
//!
//! Invariant: a stream is deleted only if this run has created it.

use anyhow::{Context, anyhow};
use tristream_checker::history::with;
use tristream_client::recording::Note;

use crate::load::PutClient;
use crate::run::{Load, Run, leaders};
use crate::verdict::{Evidence, Report};

impl Run<'_> {
    /// Injects the faults without any load, and returns as soon as the last one is over.
    pub async fn faults_only(&self) -> Report {
        let outcome = self.without_load().await;
        Report::of(&self.evidence(), outcome)
    }

    /// Injects the faults while these clients write. An error means that no fault was injected.
    pub async fn under_load(
        mut self,
        load: &Load,
        clients: Vec<(String, Box<dyn PutClient>)>,
    ) -> anyhow::Result<Report> {
        let client = &self.cluster.client;
        let stream = &load.stream;

        // The report counts from its first note, and so shows the same times as the narration.
        self.observed.note_at(0, Note::Phase { name: "start".to_owned() });
        with(&self.observed.history, |history| history.set_retention(self.cluster.retention));
        self.progress.begin("starting the clients");
        let created = client.create_stream(stream, Some(load.shards.into())).await;
        created.with_context(|| format!("cannot create the stream {stream}"))?;
        self.stream = Some(stream.clone());

        let ran = tokio::select! {
            ran = Box::pin(self.phases(load, clients)) => ran,
            Err(error) = leaders::of_stream(self.cluster, stream, &self.observed.history, &self.leaders) => {
                Err(error)
            }
        };

        let ran = ran.and_then(|mut outcome| {
            self.say("checking every record");
            self.progress.begin("checking the records");
            let is_read = outcome.is_read;
            let mut checker = outcome.checker.take().context("the load was not checked")?;
            let mut report = Report::judged(&self.evidence(), outcome, &mut checker);

            self.progress.begin("writing the report");
            with(&self.observed.history, |history| checker.rounds.abridge(history));
            report.save(&self, load, is_read);
            Ok(report)
        });

        self.progress.begin("deleting the stream");
        let is_evidence = ran.as_ref().is_ok_and(Report::has_evidence);
        let deleted = if is_evidence {
            Err(anyhow!("it shows a violation"))
        } else {
            client.delete_stream(stream).await.map_err(Into::into)
        };
        if let Err(why) = deleted {
            self.say(&format!(
                "the stream remains ({why}): see `tristream stream delete {stream}`"
            ));
        }
        ran.context("no fault was injected")
    }

    pub(crate) fn evidence(&self) -> Evidence<'_> {
        Evidence {
            cluster: self.cluster,
            plan: &self.plan,
            seed: self.seed,
            recover_within: self.recover_within,
            observed: &self.observed,
        }
    }
}
