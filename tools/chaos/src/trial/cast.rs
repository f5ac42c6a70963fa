//! Gives each program its endpoint and its files, as the flags say.

use tristream_checker::history::Name;
use tristream_checker::recording::trial::Interventions;
use tristream_checker::recording::trial::testimony::IdRule;
use tristream_cli::screen;

use super::arguments::Arguments;
use super::call_faults::CallFaults;
use super::journal::Journal;
use super::notebook::{Notebook, PRODUCER};
use super::output_command::OutputCommand;
use super::own_producer::{OwnProducer, Records};
use super::program::Program;
use super::setting::{Launcher, Setting};
use super::stage::{Producer, Stage};
use super::witness::Witness;
use crate::port::Port;
use crate::run::Run;

/// Starts no program of the user yet, apart from the command of `--output`.
pub(super) async fn stage<'a>(
    run: &'a Run<'a>,
    arguments: &'a Arguments,
    setting: &'a Setting,
) -> anyhow::Result<Stage<'a>> {
    let cluster = run.cluster;
    let stream = &setting.stream;
    let records = arguments.puts_itself().then(|| Records::new(arguments.template.as_ref()));
    let rule: IdRule = match &records {
        Some(records) => records.id_rule()?,
        None => arguments.id.clone().unwrap_or_default(),
    };

    let is_output_printed = arguments.output_command().is_none();
    let notebook = Notebook::new(setting, arguments.consumers.into(), rule, is_output_printed)?;
    let first_shards = cluster.open_shards(stream).await?;
    let first_shards = first_shards.iter().map(|shard| Name::from(shard.to_string()));
    notebook.lock().testimony.first_shards = first_shards.collect();

    let upstream = cluster.entrance().clone();
    let client = cluster.client.clone();
    let witness = Witness::new(upstream, client, stream.clone(), notebook.clone(), &setting.dir)?;

    let mut stage = Stage {
        run,
        arguments,
        stream,
        journal: Journal::new(notebook.clone(), !is_output_printed),
        notebook,
        witness,
        faults: CallFaults::new(run, stream),
        producer: Producer::Elsewhere,
        consumers: Vec::new(),
        output_command: None,
        // Until the trial has calmed down, any call may be interrupted.
        interventions: Interventions { calm_ms: 0, expired_ms: None },
    };
    if let Some(records) = records {
        stage.add_own_producer(records).await?;
    }
    stage.add_programs(setting, setting.launcher(cluster).await?).await?;
    Ok(stage)
}

impl Stage<'_> {
    async fn add_own_producer(&mut self, records: Records) -> anyhow::Result<()> {
        let address = self.witness.open(PRODUCER).await?.to_string();
        let port = Port { key: self.run.cluster.entrance().key.clone(), ..Port::from(&address) };
        self.producer = Producer::Own(OwnProducer::new(port, self.stream.to_string(), records));
        Ok(())
    }

    async fn add_programs(&mut self, setting: &Setting, launcher: Launcher) -> anyhow::Result<()> {
        let arguments = self.arguments;
        if let Some(command) = &arguments.producer {
            let producer = self.program(PRODUCER, command, setting, &launcher).await?;
            self.producer = Producer::Program(Box::new(producer));
        }
        if let Some(command) = &arguments.consumer {
            for number in 1..=arguments.consumers.into() {
                let consumer = self.program(number, command, setting, &launcher).await?;
                self.consumers.push(consumer);
            }
        }
        setting.lend(&self.journal.all_paths())?;

        for (number, path) in (1..).zip(&arguments.history) {
            self.journal.copy(path, setting.history(&format!("history-{number}")))?;
        }
        if let Some(address) = arguments.listen {
            let address = self.witness.open_to_all(address).await?;
            screen::say(format!("the endpoint of the trial is http://{address}"));
        }
        if let Some(command) = arguments.output_command() {
            let started = OutputCommand::start(command, launcher, self.notebook.clone());
            self.output_command = Some(started.await);
        }
        Ok(())
    }

    async fn program(
        &mut self,
        number: usize,
        command: &str,
        setting: &Setting,
        launcher: &Launcher,
    ) -> anyhow::Result<Program> {
        let address = self.witness.open(number).await?;
        let launcher = launcher.calling(address, &self.witness.authority);
        let program = Program::new(number, command, launcher, setting, self.notebook.clone())?;
        self.journal.create(setting.history(&program.name), number)?;
        Ok(program)
    }
}
