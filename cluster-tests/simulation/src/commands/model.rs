//! `model`: checks every order of events in resharding, and turns a counterexample into a script.
//!
//! Must not know the steps of the model.

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use tokio::time::Instant;
use tristream_model::{Bounds, Counterexample, Cue, PLANTED, Planted};

use super::{complain, say};
use crate::script::ModelRun;
use crate::{Event, Fault, ReshardVictim, Script};

const PROGRESS_SECONDS: u64 = 2;
/// Longer than an election, so that another node takes over.
const CRASH_MS: u64 = 3_000;

#[derive(Args)]
pub struct Arguments {
    /// Switch on this planted bug; `list` names all. May be repeated. The bounds then default to
    /// ones that reach the first.
    #[arg(long, value_name = "BUG")]
    plant: Vec<String>,
    #[command(flatten)]
    bounds: BoundFlags,
    /// Check only the promise of this name.
    #[arg(long, value_name = "NAME")]
    promise: Option<String>,
    /// Give up after about so many states. A million take about 130 MB.
    #[arg(long, value_name = "N", default_value_t = 20_000_000)]
    max_states: usize,
    /// Write the counterexample to this file, as a script for `simulate --script` and
    /// `model --replay`.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Draw the counterexample into this SVG file.
    #[arg(long, value_name = "FILE")]
    picture: Option<PathBuf>,
    /// Take the steps of a saved counterexample instead of searching. Only the bugs of `--plant`
    /// are on.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["BoundFlags", "promise"])]
    replay: Option<PathBuf>,
    /// Serve a page on which you choose the steps yourself.
    #[arg(long, conflicts_with_all = ["save", "picture", "replay", "json"])]
    explore: bool,
    /// The address of that page.
    #[arg(long, env = "TRISTREAM_EXPLORER_LISTEN", default_value = "127.0.0.1:3000")]
    listen: SocketAddr,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct BoundFlags {
    /// Failovers, repeated calls and stale responses in one run: 0 to 3, by default 1.
    #[arg(long, value_name = "N")]
    faults: Option<u8>,
    /// Splits and merges in one run: 1 to 4, by default 1.
    #[arg(long, value_name = "N")]
    reshards: Option<u8>,
    /// The shards with which the stream begins: 1 to 3, by default 1.
    #[arg(long, value_name = "N")]
    shards: Option<u8>,
    /// Records that are put: 1 (a1), 2 (also a2, with the same key) or by default 3 (also b1, in
    /// the call of a1).
    #[arg(long, value_name = "N")]
    records: Option<u8>,
    /// Add a consumer, which may start at any time.
    #[arg(long)]
    reader: bool,
    /// Let two reshards overlap.
    #[arg(long)]
    concurrent: bool,
    /// Copy a deduplication window in one part, instead of one part for each entry.
    #[arg(long)]
    whole_windows: bool,
    /// Let a deduplication window overflow beyond so many rows: 1 to 3.
    #[arg(long, value_name = "N")]
    window_rows: Option<u8>,
}

impl BoundFlags {
    fn over(&self, default: Bounds) -> Bounds {
        Bounds {
            shards: self.shards.unwrap_or(default.shards),
            reshards: self.reshards.unwrap_or(default.reshards),
            faults: self.faults.unwrap_or(default.faults),
            records: self.records.unwrap_or(default.records),
            reader: self.reader || default.reader,
            concurrent: self.concurrent || default.concurrent,
            whole_windows: self.whole_windows,
            window_rows: self.window_rows,
        }
    }
}

pub(super) fn planted(name: &str) -> anyhow::Result<&'static Planted> {
    let found = PLANTED.iter().find(|it| it.plant.name() == name);
    found.with_context(|| format!("no resharding bug is called {name:?}: see `model --plant list`"))
}

/// Returns whether all promises hold.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let tell = |words: &str| if arguments.json { Ok(()) } else { say(words) };
    if arguments.plant == ["list"] {
        for (name, about) in PLANTED.iter().map(|it| (it.plant.name(), it.plant.about())) {
            let as_json = json!({"bug": name, "about": about}).to_string();
            say(&if arguments.json { as_json } else { format!("{name:<30} {about}") })?;
        }
        return Ok(true);
    }

    let bugs: Vec<_> = arguments.plant.iter().map(|it| planted(it)).collect::<Result<_, _>>()?;
    let plants = Vec::from_iter(bugs.iter().map(|it| it.plant));
    let saved = arguments.replay.as_deref().map(load).transpose()?;
    let default = bugs.first().map_or(Bounds::new(1, 1, 1), |it| it.bounds);
    let bounds = saved.as_ref().map_or(arguments.bounds.over(default), |(run, _)| run.bounds);
    bounds.check()?;
    let are_distinct = arguments.save.is_none() || arguments.save != arguments.picture;
    ensure!(are_distinct, "--save and --picture are the same file");

    tell(&format!("Bounds: {bounds}."))?;
    plants.iter().try_for_each(|it| tell(&format!("Planted bug: {}", it.about())))?;
    let only = arguments.promise.as_deref();

    if arguments.explore {
        return tristream_model::explore(bounds, &plants, only, arguments.listen, &announce)
            .map(|()| true);
    }

    let (states, found) = if let Some((run, promise)) = &saved {
        let replayed = tristream_model::replay(bounds, &plants, promise.as_deref(), &run.steps)?;
        replayed.as_ref().err().map(|why| tell(why)).transpose()?;
        (None, replayed.ok())
    } else {
        let begun = Instant::now();
        let mut shown = 0;
        let verdict = tristream_model::search(bounds, &plants, only, &mut |states| {
            if begun.elapsed().as_secs() >= shown + PROGRESS_SECONDS {
                shown = begun.elapsed().as_secs();
                complain(&format!("{states} states after {shown} s"));
            }
            states <= arguments.max_states
        })?;

        tell(&format!(
            "Reached {} states in {:.1} s.",
            verdict.states,
            begun.elapsed().as_secs_f64()
        ))?;
        if verdict.counterexample.is_none() {
            ensure!(
                verdict.is_complete,
                "the search is incomplete: lower the bounds, or raise --max-states"
            );
            ensure!(
                verdict.has_handed_over || !bugs.is_empty(),
                "the search never reached a handover"
            );
            tell(&format!("Every order of events keeps {}.", verdict.promises.join(", ")))?;
            if let [Planted { breaks: Err(backup), .. }] = bugs[..] {
                tell(&format!("Another protection backs this one up: {backup}."))?;
            }
        }
        (Some(verdict.states), verdict.counterexample)
    };

    if arguments.json {
        let found = found
            .as_ref()
            .map(|it| json!({"breaks": it.promise, "breach": it.breach, "steps": sentences(it)}));
        say(&json!({"bounds": bounds, "bugs": arguments.plant, "states": states, "counterexample": found}).to_string())?;
    }

    let Some(found) = found else {
        if arguments.save.is_some() || arguments.picture.is_some() {
            complain("No file was written, because there is no counterexample.");
        }
        return Ok(true);
    };

    tell(&format!("\n{} BROKEN in {} steps:", found.promise, found.steps.len()))?;
    (1..)
        .zip(sentences(&found))
        .try_for_each(|(number, it)| tell(&format!("{number:>3}. {it}")))?;
    tell(&found.breach)?;
    write_files(arguments, bounds, &found).map(|()| false)
}

fn announce(mut address: SocketAddr) {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    complain(&format!("The explorer is at http://{address}/. Press Ctrl-C to stop it."));
}

fn sentences(found: &Counterexample) -> Vec<String> {
    found.steps.iter().map(|step| step.sentence.clone()).collect()
}

/// A saved counterexample, and the promise that it breaks.
fn load(path: &Path) -> anyhow::Result<(ModelRun, Option<String>)> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let wrong = || format!("{} was not written by `model --save`", path.display());
    let script = Script::parse(&text).with_context(wrong)?;
    Ok((script.model.with_context(wrong)?, script.breaks))
}

fn write_files(
    arguments: &Arguments,
    bounds: Bounds,
    found: &Counterexample,
) -> anyhow::Result<()> {
    let write = |path: &Path, text: String| {
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
    };
    if let Some(path) = &arguments.picture {
        write(path, tristream_model::picture(&found.steps, &found.breach))?;
    }
    let Some(path) = &arguments.save else { return Ok(()) };
    write(path, script(bounds, arguments.plant.first().cloned(), found)?.print()?)?;
    let plants = String::from_iter(arguments.plant.iter().map(|it| format!(" --plant {it}")));
    complain(&format!("\nReplay it in the model: tristream-lab model --replay {path:?}{plants}"));
    if arguments.plant.len() <= 1 {
        complain(&format!(
            "Run it on a simulated cluster: tristream-lab simulate --script {path:?}{plants}"
        ));
    }
    let is_too_fine = found.steps.iter().any(|step| step.cue == Cue::TooFine);
    // A script waits for each reshard, and asks only for valid ones.
    if is_too_fine
        || bounds.concurrent
        || arguments.plant.iter().any(|it| it == "merge-not-adjacent")
    {
        complain(
            "A script cannot force all of these steps, so only the model is sure to repeat them.",
        );
    }
    Ok(())
}

/// A script with the counterexample's reshards, and with its crashes at the nearest failpoints.
fn script(bounds: Bounds, plant: Option<String>, found: &Counterexample) -> anyhow::Result<Script> {
    let mut events = Vec::new();
    let mut reshards = 0;
    for step in &found.steps {
        let crash = |point: &str, victim| {
            let step = serde_json::from_value(point.trim_start_matches("reshard.").into())?;
            let fault =
                Fault::CrashInReshard { step, victim, skip: reshards - 1, back_after: CRASH_MS };
            anyhow::Ok(Event { at: 0, fault })
        };

        events.push(match &step.cue {
            Cue::ControllerCrash(point) => crash(point, ReshardVictim::Driver)?,
            Cue::ParentCrash(point) => crash(point, ReshardVictim::ParentLeader)?,
            Cue::Reshard(parents) => {
                reshards += 1;
                let fault = match (parents.first().copied(), parents.get(1).copied()) {
                    (shard, None) => Fault::Split { shard },
                    (shard, adjacent) => Fault::Merge { shard, adjacent },
                };
                Event { at: 500, fault }
            }
            Cue::None | Cue::TooFine => continue,
        });
    }

    events.sort_by_key(|event| event.at);
    Ok(Script {
        plant,
        breaks: Some(found.promise.to_owned()),
        seed: Some(1),
        seconds: Some(events.len().max(1) as u64 * CRASH_MS / 1000),
        shards: NonZeroU32::new(bounds.shards.into()),
        model: Some(ModelRun { bounds, steps: sentences(found) }),
        events,
        ..Script::default()
    })
}
