//! Counts the puts of a run in its periods: each fault, the time without faults, and each step of
//! the time axis.
//!
//! Invariant: the windows of a run may come one by one, and the faults that touch a window are
//! known by then.

use std::collections::BTreeMap;

use tristream_client::recording::Note;

use super::effects::Effects;
use super::figures::Tally;
use super::puts::{Finder, Put};
use super::{Cost, Costs, LIGHT_LOAD, Step};
use crate::history::{Map, Name};
use crate::report::nodes::{Fault, Nodes};
use crate::report::window::Window;
use crate::report::{Span, Timeline};

/// The time around a fault that does not count as free of faults. A disk stalls before it loses
/// power, and a node catches up after it returns.
const BEFORE_MS: u64 = 500;
const AFTER_MS: u64 = 2_000;
/// The shortest period that is measured, also for a fault without a duration.
const PERIOD_MS_MIN: u64 = 1_000;
const STEPS_MAX: u64 = 600;

/// The figures so far.
#[derive(Default)]
pub(in crate::report) struct Tallies {
    finder: Finder,
    /// The time in which each producer ran.
    producers: Map<Name, Span>,
    calm: Tally,
    calm_ms: u64,
    /// By the beginning and the id of the fault.
    faults: BTreeMap<(u64, String), Tally>,
    steps: Vec<Tally>,
    step_ms: u64,
}

impl Tallies {
    pub(in crate::report) fn add(&mut self, run: &Timeline<'_>, nodes: &Nodes, window: &Window) {
        let mut puts = self.finder.find(run, window);
        for Put { sender, span, .. } in &puts {
            let ran = self.producers.entry(*sender).or_insert(*span);
            *ran = Span { from: ran.from.min(span.from), to: ran.to.max(span.to) };
        }
        puts.retain(|put| put.has_ended_in_window || !put.reads.is_empty());

        self.add_calm(&puts, run, nodes, window);
        self.add_faults(&puts, nodes, window);
        self.add_steps(&puts, run.length);
    }

    fn add_calm(&mut self, puts: &[Put], run: &Timeline<'_>, nodes: &Nodes, window: &Window) {
        // An older recording does not say for how long its faults lasted.
        let mut calm = if nodes.remarks.is_empty() { self.active() } else { Vec::new() };
        for fault in &nodes.faults {
            let from = period(fault).from.saturating_sub(BEFORE_MS);
            calm = without(&calm, Span { from, to: fault.span.to.saturating_add(AFTER_MS) });
        }
        if let Some(from) = light_load_from(run) {
            calm = without(&calm, Span { from, to: u64::MAX });
        }
        self.calm_ms += length_within(&calm, window.span());

        calm.sort_unstable();
        for put in puts {
            let later = &calm[calm.partition_point(|span| span.to < put.span.to)..];
            let Some(&span) = later.first() else { continue };
            self.calm.count_ack(put, span);
            if span.covers(put.span) {
                self.calm.add(put);
            }
        }
    }

    fn add_faults(&mut self, puts: &[Put], nodes: &Nodes, window: &Window) {
        // A long run forgets its oldest faults.
        let oldest = nodes.faults.first().map_or(0, |fault| fault.span.from);
        self.faults.retain(|(from, _), _| *from >= oldest);

        let earliest = puts.iter().map(|put| put.span.from).fold(window.span().from, u64::min);
        for fault in nodes.faults.iter().filter(|fault| period(fault).to >= earliest) {
            let period = period(fault);
            let tally = self.faults.entry((fault.span.from, fault.id.clone())).or_default();
            for put in puts.iter().filter(|put| put.span.touches(period)) {
                tally.count_ack(put, period);
                tally.add(put);
            }
        }
    }

    fn add_steps(&mut self, puts: &[Put], length: u64) {
        if self.step_ms == 0 {
            self.step_ms = length.div_ceil(STEPS_MAX).next_multiple_of(PERIOD_MS_MIN);
        }
        while length.div_ceil(self.step_ms) > STEPS_MAX {
            self.steps = self.steps.chunks(2).map(Tally::sum).collect();
            self.step_ms *= 2;
        }
        self.steps.resize_with(length.div_ceil(self.step_ms) as usize, Tally::default);

        for put in puts {
            let first = put.span.from.saturating_sub(1) / self.step_ms;
            for number in first..=put.span.to / self.step_ms {
                let span = self.step(number);
                let Some(tally) = self.steps.get_mut(number as usize) else { break };
                tally.count_ack(put, span);
                tally.add(put);
            }
        }
    }

    fn step(&self, number: u64) -> Span {
        let from = number * self.step_ms;
        Span { from, to: from.saturating_add(self.step_ms) }
    }

    /// The times in which a producer ran. They do not overlap.
    fn active(&self) -> Vec<Span> {
        let mut spans = Vec::from_iter(self.producers.values().copied());
        spans.sort_unstable();
        spans.dedup_by(|next, kept| {
            let overlaps = next.from <= kept.to;
            if overlaps {
                kept.to = kept.to.max(next.to);
            }
            overlaps
        });
        spans
    }

    /// A fault during which no producer ran is left out.
    pub(in crate::report) fn costs(&self, nodes: &Nodes) -> Costs {
        let active = self.active();
        let faults = nodes.faults.iter().filter_map(|fault| {
            let tally = self.faults.get(&(fault.span.from, fault.id.clone()))?;
            let active_ms = length_within(&active, period(fault));
            (active_ms > 0).then(|| Cost {
                at_ms: fault.span.from,
                until_ms: fault.span.to,
                id: fault.id.clone(),
                effects: Effects::default(),
                what: fault.what.clone(),
                label: fault.label.clone(),
                figures: tally.figures(active_ms),
            })
        });
        Costs { without_faults: self.calm.figures(self.calm_ms), faults: faults.collect() }
    }

    pub(in crate::report) fn steps(&self) -> Vec<Step> {
        let active = self.active();
        let steps = (0..).zip(&self.steps).filter_map(|(number, tally)| {
            let span = self.step(number);
            let active_ms = length_within(&active, span);
            (active_ms > 0).then(|| Step { span, figures: tally.figures(active_ms) })
        });
        steps.collect()
    }
}

/// The time in which a fault is measured.
fn period(fault: &Fault) -> Span {
    let Span { from, to } = fault.span;
    let onset = from.saturating_sub(fault.earlier_ms);
    Span { from: onset, to: to.max(from.saturating_add(PERIOD_MS_MIN)) }
}

fn light_load_from(run: &Timeline<'_>) -> Option<u64> {
    run.notes().find_map(|(at, _, note)| match note {
        Note::Phase { name } if name == LIGHT_LOAD => Some(at),
        _ => None,
    })
}

fn length_within(spans: &[Span], period: Span) -> u64 {
    spans.iter().filter_map(|span| span.within(period)).map(Span::length).sum()
}

/// The parts of `spans` outside of `hole`.
fn without(spans: &[Span], hole: Span) -> Vec<Span> {
    let sides = [Span { from: 0, to: hole.from }, Span { from: hole.to, to: u64::MAX }];
    spans.iter().flat_map(|span| sides.map(|side| span.within(side))).flatten().collect()
}
