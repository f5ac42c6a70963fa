//! What the dedupe window says about the records of a put.
//!
//! Pure. Invariant: a put of a call that the window does not know costs no lookup per record. Must
//! not know the entries in flight.

use tristream_proto::domain::Record;

use super::in_flight::Known;
use crate::shard::command::Claim;
use crate::shard::dedupe_window::Lookup;
use crate::shard::machine::ShardMachine;

/// For each record its sequence number, if it was stored before. `None` if none was.
pub(super) fn known(machine: &ShardMachine, records: &[Record]) -> Known {
    if !may_know_any(machine, records) {
        return None;
    }

    let number = |record: &Record| machine.find(record.origin?);
    let numbers = Vec::from_iter(records.iter().map(number));
    numbers.iter().any(Option::is_some).then_some(numbers)
}

/// The claim that must be applied before the put can be answered, if it needs one.
pub(super) fn needed_claim(machine: &ShardMachine, records: &[Record]) -> Option<Claim> {
    if !may_know_any(machine, records) {
        return None;
    }

    let mut origins = records.iter().filter_map(|record| record.origin);
    let origin = origins.find(|origin| machine.look_up(*origin) == Lookup::Unclaimed)?;
    Some(Claim { call: origin.call, first_attempt: origin.first_attempt? })
}

/// Gives new records a call ID of their own, if another first attempt has the ID of their client.
pub(super) fn separate_calls(machine: &ShardMachine, records: &mut [Record]) {
    if !may_know_any(machine, records) {
        return;
    }

    for origin in records.iter_mut().filter_map(|record| record.origin.as_mut()) {
        if let Lookup::New(stored_as) = machine.look_up(*origin) {
            *origin = stored_as;
        }
    }
}

fn may_know_any(machine: &ShardMachine, records: &[Record]) -> bool {
    let request = |record: &Record| record.origin.map(|it| (it.call, it.first_attempt));
    let runs = records.chunk_by(|a, b| request(a) == request(b));
    runs.filter_map(|run| run[0].origin).any(|origin| machine.has_request(origin))
}
