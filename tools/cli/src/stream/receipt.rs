//! `tristream stream record`: shows the receipt of a record.
//!
//! Invariant: a partition key is shown escaped. Must not know where receipts are kept.

use anyhow::Context;
use tristream_client::Client;
use tristream_proto::domain::{Durability, SequenceNumber, StreamName, Timestamp};
use tristream_proto::wire;

use crate::screen::{self, Colours};
use crate::text_table::{Align, Table, WIDTH};
use crate::when;

pub(super) async fn run(
    client: &Client,
    name: &StreamName,
    number: SequenceNumber,
    json: bool,
) -> anyhow::Result<()> {
    let receipt = client.record_receipt(name, number).await?.with_context(|| {
        format!(
            "stream {name} has no record {number}: it belongs to another stream, has expired, or \
             was acknowledged at reduced durability and is not committed"
        )
    })?;
    screen::line(if json {
        serde_json::to_string(&receipt)?
    } else {
        show(&receipt, Colours::of_stdout()).join("\n")
    })?;
    Ok(())
}

fn show(receipt: &wire::RecordReceipt, colours: Colours) -> Vec<String> {
    let wire::RecordReceipt { term, index, position, leader, .. } = receipt;
    let mut lines = vec![
        format!("record   {}", receipt.sequence_number),
        format!("shard    {}", receipt.shard),
        format!("key      {:?}", receipt.partition_key),
        format!("arrived  {}", when::show(Timestamp(receipt.arrival_ms))),
        format!("entry    term {term}, index {index}, position {position}; led by {leader}"),
    ];
    let Some(ack) = &receipt.ack else {
        lines.push(format!("acked    not known: {}", receipt.ack_unknown()));
        return lines;
    };
    let level = Durability::from_wire(&ack.durability);
    let acked =
        format!("acked    after {}, {} ({level})", millis(ack.after_us), level.acked_when());
    lines.extend([if level.is_full() { acked } else { colours.bad(&acked) }, String::new()]);
    let heads =
        [("AZ", Align::Left), ("ON DISK AT THE ACK", Align::Left), ("ON DISK AFTER", Align::Right)];
    let mut table = Table::new(&heads, 0);
    for zone in &ack.zones {
        table.row(vec![
            zone.az.clone(),
            if zone.on_disk_at_ack { "yes" } else { "no" }.to_owned(),
            zone.on_disk_after_us.map_or_else(|| "not reported".to_owned(), millis),
        ]);
    }
    lines.extend(table.lines(WIDTH));
    lines
}

fn millis(micros: u32) -> String {
    format!("{:.2} ms", f64::from(micros) / 1000.0)
}
