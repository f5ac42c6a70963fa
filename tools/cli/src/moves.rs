//! `tristream moves`: shows, limits and waits for the copying of replicas between the nodes of a
//! zone.
//!
//! Must not know how replicas are moved.

use std::num::NonZeroU64;
use std::process::ExitCode;
use std::time::Duration;

use bytesize::ByteSize;
use serde_json::json;
use tristream_proto::wire::{ClusterStatusResponse as Status, MoveRoute, MoveStatus};

use crate::endpoints::Endpoints;
use crate::status::size;
use crate::waiting::{Waiting, first_shortfall, has_grown, with_causes};
use crate::{screen, when};

/// How many routes are listed in text.
const ROUTES_MAX: usize = 12;
const RATE_MIN: u64 = 1 << 20;

/// What `--help` adds to the flags.
const HELP: &str = "\
Replicas move when a node is added, replaced or removed, when it stays silent or its disk fills, and
to balance a zone. During a replacement or repair, a shard that has not moved yet has only two
copies, so limit the rate only if the copying slows puts down.

Examples:
  tristream moves
  tristream moves --wait
  tristream moves --rate 50MiB
  tristream moves --rate none";

/// Arguments of `tristream moves`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Limit the bytes per second that a node receives, such as 50MiB; at least 1MiB. The
    /// cluster keeps the limit until it is set to `none`.
    #[arg(long, value_name = "SIZE|none", value_parser = rate)]
    rate: Option<Rate>,
    /// Wait until all replicas are in place and have caught up.
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time. By default, there is no limit.
    #[arg(long, value_name = "TIME", value_parser = when::span, requires = "wait")]
    timeout: Option<Duration>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    endpoints: Endpoints,
}

/// Bytes per second; `None` is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rate(Option<NonZeroU64>);

fn rate(text: &str) -> Result<Rate, String> {
    let text = text.to_ascii_lowercase();
    if text == "none" {
        return Ok(Rate(None));
    }
    let text = text.strip_suffix("/s").unwrap_or(&text);
    match text.parse() {
        // The library returns this for any number that is too large.
        Ok(ByteSize(u64::MAX)) | Err(_) => {
            Err("expected `none`, or a number with MiB, GiB, MB or GB".to_owned())
        }
        Ok(ByteSize(bytes)) if bytes >= RATE_MIN => Ok(Rate(NonZeroU64::new(bytes))),
        Ok(_) => Err("the rate must be at least 1MiB; `none` removes the limit".to_owned()),
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let mut waiting = Waiting::begin(&args.endpoints, args.timeout).await?;
    if let Some(Rate(rate)) = args.rate {
        let set = waiting.client.set_move_rate(rate).await;
        set.map_err(|error| waiting.explain(error, &args.endpoints))?;
        waiting.status.move_bytes_per_second = rate.map_or(0, NonZeroU64::get);
    }

    if args.wait {
        let obstacle = |earlier: &Status, now: &Status| match &now.moves {
            Some(moves) => Ok(Some(progress(now, moves).join("\n"))),
            None if now.is_planning => Ok(Some("the cluster is planning moves".to_owned())),
            None => Ok(first_shortfall(earlier, now, None)),
        };
        waiting.until(obstacle).await?;
    }

    let status = &waiting.status;
    if args.json {
        let rate = NonZeroU64::new(status.move_bytes_per_second);
        let mut json = json!({ "moves": status.moves, "move_bytes_per_second": rate });
        if !status.outages.is_empty() {
            json["outages"] = json!(status.outages);
        }
        screen::line(json.to_string())?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut lines = match &status.moves {
        Some(moves) => progress(status, moves),
        None if args.wait && has_grown(status) => {
            vec!["all replicas are in place and have caught up".to_owned()]
        }
        None if args.wait => vec!["all nodes have every replica and have caught up".to_owned()],
        None => vec!["no replicas are being moved".to_owned()],
    };

    let silent = status.nodes.iter().filter(|node| !node.alive);
    lines.extend(
        silent.map(|node| format!("{} does not respond, or has not joined yet", node.name())),
    );
    lines.extend(limit(status));
    screen::line(with_causes(lines.join("\n"), status))?;
    Ok(ExitCode::SUCCESS)
}

/// How far the moves have come, where they go, and why they wait.
pub(super) fn progress(status: &Status, moves: &MoveStatus) -> Vec<String> {
    let MoveStatus { node, az, groups, groups_left, bytes_left, bytes_per_second, .. } = moves;
    let has = groups.saturating_sub(*groups_left);
    let (mut line, routes) = if has_grown(status) {
        (format!("{has} of {groups} groups have moved"), &moves.routes[..])
    } else {
        (format!("{az} (node {node}) has {has} of {groups} groups"), &[][..])
    };
    if *bytes_left > 0 {
        line += &format!("; {} left", size(*bytes_left));
    }
    if *bytes_left > 0 && *bytes_per_second > 0 {
        line += &format!(" at {}/s", size(*bytes_per_second));
    }
    if let Some(seconds) = moves.seconds_left.filter(|seconds| *seconds > 0) {
        line += &format!(", about {}", when::lasting(seconds));
    }
    let waits = moves.waits.iter().map(|why| format!("  held up: {why}"));
    let listed = routes.iter().take(ROUTES_MAX).map(|MoveRoute { from, to, reason, groups }| {
        let plural = if *groups == 1 { "" } else { "s" };
        format!("  {from} to {to}: {groups} group{plural} ({})", reason.replace('_', " "))
    });
    let more = routes.len().saturating_sub(ROUTES_MAX);
    let more = (more > 0).then(|| format!("  and {more} more; --json lists all"));
    std::iter::once(line).chain(listed).chain(more).chain(waits).collect()
}

/// A line about the limit on the rate, if there is one.
pub(super) fn limit(status: &Status) -> Option<String> {
    let rate = size(NonZeroU64::new(status.move_bytes_per_second)?.get());
    Some(format!("moves are limited to {rate}/s; change that with `tristream moves --rate`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_with_their_units() {
        for (text, bytes) in [("none", 0), ("50MiB", 50 << 20), ("2 gb/s", 2_000_000_000)] {
            assert_eq!(rate(text), Ok(Rate(NonZeroU64::new(bytes))), "{text}");
        }
        for bad in ["", "0", "50", "1MB", "MiB", "-1MiB", "5Mbit", "99999999999999GiB"] {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}
