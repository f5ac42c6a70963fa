//! The Logs view watches the stream of `tristream chaos`, and `tristream status` judges its words.
//!
//! The two are never read at the same moment. So a claim about the past must agree with the whole
//! run, and one about the present must not go on contradicting a cluster that does not change.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use serde::Deserialize;
use tristream_blackbox::clusters::admin::{Group, View};
use tristream_blackbox::clusters::processes::Cluster;
use tristream_blackbox::command;

use super::logs::{open_view, run};
use super::{Browser, LIMIT};

const PAUSE: Duration = Duration::from_millis(300);
/// Within so many looks, the page and `status` have both learned of a change.
const SETTLING_LOOKS: usize = 15;

#[derive(Debug, Deserialize)]
struct Claim {
    text: String,
    shard: u32,
    fact: Fact,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Fact {
    Leads(Option<String>),
    Won { node: String, term: u64 },
    Committed(u64),
    Ended,
    Deleted,
}

/// The page, and `status` right after it.
struct Look {
    claims: Vec<Claim>,
    status: View,
}

impl Look {
    fn group(&self, shard: u32) -> Option<&Group> {
        find(&self.status.groups, shard).or(find(&self.status.dormant_groups, shard))
    }

    fn leadership(&self, shard: u32) -> Option<(&str, u64)> {
        let group = self.group(shard)?;
        Some((self.status.az(group.leader?)?, group.term))
    }

    fn is_dormant(&self, shard: u32) -> bool {
        find(&self.status.dormant_groups, shard).is_some()
    }

    fn has(&self, shard: u32, fact: &Fact) -> bool {
        self.claims.iter().any(|it| it.shard == shard && it.fact == *fact)
    }
}

fn find(groups: &[Group], shard: u32) -> Option<&Group> {
    let name = format!("shardId-{shard:012}");
    groups.iter().find(|group| group.shard.as_ref() == Some(&name))
}

/// Whether a claim of the look at `at` is true, or `None` if `status` cannot tell.
fn verdict(claim: &Claim, looks: &[Look], at: usize) -> Option<bool> {
    let shard = claim.shard;
    let later = &looks[at..];
    let has_shard = |looks: &&[Look]| looks.iter().all(|look| look.group(shard).is_some());
    let settling = later.get(..SETTLING_LOOKS).filter(has_shard);

    match &claim.fact {
        Fact::Won { node, term } => {
            let known = looks.iter().filter_map(|look| look.leadership(shard));
            let of_term: Vec<_> = known.filter(|(_, known_term)| known_term == term).collect();
            if of_term.contains(&(node, *term)) {
                return Some(true);
            }

            // openraft lets a node with a higher ID win the same term again, and `status` may have
            // missed the first winner. The page must then have named the second one too.
            let (leader, _) = *of_term.first()?;
            let second = Fact::Won { node: leader.to_owned(), term: *term };
            let is_named = later.iter().any(|look| look.has(shard, &second));
            let was_superseded = is_named && leader > node.as_str();
            (!was_superseded).then_some(false)
        }
        Fact::Committed(index) => {
            let highest = looks.iter().filter_map(|look| look.group(shard)?.committed).max();
            settling.map(|_| highest >= Some(*index))
        }
        Fact::Ended => settling.map(|_| later.iter().any(|look| look.is_dormant(shard))),
        Fact::Deleted => Some(settling.is_none()),
        Fact::Leads(node) => {
            let settling =
                settling.filter(|looks| looks.iter().all(|it| it.has(shard, &claim.fact)))?;
            if settling.iter().all(|look| look.is_dormant(shard)) {
                return Some(false);
            }
            let leadership @ (leader, _) = settling[0].leadership(shard)?;
            let is_steady = settling.iter().all(|look| look.leadership(shard) == Some(leadership));
            is_steady.then(|| node.as_deref() == Some(leader))
        }
    }
}

async fn observe(cluster: &Cluster, page: &mut Browser) -> anyhow::Result<Vec<Look>> {
    page.sees("#log-words", "has committed").await?;
    let mut looks = vec![];
    let mut looks_after_deletion = 0;
    while looks_after_deletion <= SETTLING_LOOKS {
        let claims: Vec<Claim> =
            serde_json::from_value(page.value(include_str!("claims.js")).await?)?;
        looks_after_deletion += claims.iter().filter(|it| it.fact == Fact::Deleted).count();

        // No node responds during the power loss.
        if let Ok(status) = run(cluster, "status --json").await {
            looks.push(Look { claims, status: serde_json::from_str(&status)? });
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(looks)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn status_refutes_no_sentence_while_chaos_runs() -> anyhow::Result<()> {
    let (cluster, mut page) = open_view(&[]).await?;
    let mut chaos = cluster.tristream("chaos --seed 7");
    chaos.current_dir(cluster.data_dir());
    let observed = async { tokio::time::timeout(4 * LIMIT, observe(&cluster, &mut page)).await? };
    let (_, looks) = tokio::try_join!(command::stdout(&mut chaos, 4 * LIMIT), observed)?;

    let mut confirmed = BTreeSet::new();
    for (at, look) in looks.iter().enumerate() {
        for claim in &look.claims {
            let Some(is_true) = verdict(claim, &looks, at) else { continue };
            ensure!(is_true, "look {at}: {claim:?}, but status has {:?}", look.group(claim.shard));
            confirmed.insert(&claim.text);
        }
    }

    println!("{} looks confirmed {} different sentences", looks.len(), confirmed.len());
    for words in ["leads in term", "was elected", "stood and won", "sealed shard", "dormant"] {
        ensure!(confirmed.iter().any(|text| text.contains(words)), "the page never said {words:?}");
    }
    super::logs::check_no_errors(&mut page)
}
