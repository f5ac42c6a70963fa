//! Changes a stream's settings, and the commitments of accounts.

use std::collections::{BTreeMap, BTreeSet};

use tristream_proto::domain::limits::{
    COMMITTED_CONSUMERS_MAX, CONSUMERS_MAX, RETENTION_HOURS_DEFAULT, RETENTION_HOURS_MAX, TAGS_MAX,
};
use tristream_proto::domain::{StreamName, Timestamp};

use super::{Applied, invalid, noted, recent, with};
use crate::metadata::change::Change;
use crate::metadata::command::Outcome;
use crate::metadata::data_keys::{Period, StoredKey};
use crate::metadata::settings::{Commitment, Consumer, Distribution};
use crate::metadata::view::{Stream, StreamMode, StreamStatus, View};

/// How many changes of the encryption a stream may have within 24 hours.
const ENCRYPTION_CHANGES_MAX: usize = 25;
/// How many data keys a stream may have: enough for a daily rotation at the longest retention.
const DATA_KEYS_MAX: usize = 500;

pub(super) fn change(
    view: &View,
    stream: &Stream,
    change: &Change,
    now: Timestamp,
    limited: bool,
) -> Applied {
    if stream.status == StreamStatus::Deleting {
        return Err(Outcome::NotActive);
    }

    let mut after = stream.clone();
    match change {
        Change::Tags { consumer, set, remove } => {
            let tags = match consumer {
                None => &mut after.tags,
                Some(id) => &mut consumer_mut(&mut after, *id)?.tags,
            };
            set_tags(tags, set, remove)?;
        }
        Change::Policy { consumer, text } => match consumer {
            None => after.settings.policy = text.clone(),
            Some(id) => consumer_mut(&mut after, *id)?.policy = text.clone(),
        },
        Change::Retention { hours }
        | Change::IncreaseRetention { hours }
        | Change::DecreaseRetention { hours } => {
            change.check_direction(stream).map_err(invalid)?;
            if !(RETENTION_HOURS_DEFAULT..=RETENTION_HOURS_MAX).contains(hours) {
                return Err(invalid("no legal retention"));
            }
            after.retention_hours = *hours;
        }
        Change::RecordSize { bytes_max } => {
            if *bytes_max == 0 {
                return Err(invalid("records may not be limited to nothing"));
            }
            after.record_bytes_max = *bytes_max;
        }
        Change::ShardMetrics { enable, disable } => {
            after.settings.shard_metrics.extend(enable);
            after.settings.shard_metrics.retain(|metric| !disable.contains(metric));
        }
        Change::Encryption { key } if *key == stream.settings.encryption_key => {}
        Change::Encryption { key: Some(_) } if !stream.settings.data_keys.is_empty() => {
            return Err(invalid("the stream needs a new data key"));
        }
        Change::Encryption { key } => encrypt(&mut after, key, now, limited)?,
        Change::AddDataKey { key_id, key, drop, is_automatic } => {
            let key_id = Some(key_id.clone());
            if !is_automatic {
                encrypt(&mut after, &key_id, now, limited)?;
            }
            if after.settings.encryption_key == key_id {
                add_data_key(&mut after, key, drop)?;
            }
        }
        Change::EndEncryption { epoch } => {
            let settings = &mut after.settings;
            if settings.encryption_key.is_none() && settings.data_keys.newest() == *epoch {
                settings.data_keys.period = None;
            }
        }
        Change::Distribution { distribution } => {
            if *distribution == Distribution::Auto && stream.mode != StreamMode::OnDemand {
                return Err(invalid("the stream is not on demand"));
            }
            after.settings.distribution = *distribution;
        }
        Change::WarmThroughput { mib_per_second } => {
            if stream.mode != StreamMode::OnDemand {
                return Err(invalid("the stream is not on demand"));
            }
            after.settings.warm_mib_per_second = Some(*mib_per_second);
        }
        Change::Register { consumer, tags } => {
            let id = view.next_incarnation;
            register(view, &mut after, id, consumer, tags, now)?;
            let view = View { next_incarnation: id + 1, ..view.clone() };
            return Ok(Some(with(view, after)));
        }
        Change::Deregister { consumer } => {
            consumer_mut(&mut after, *consumer)?;
            after.settings.consumers.retain(|other| other.id != *consumer);
        }
    }

    if after == *stream {
        return Ok(None);
    }
    if needs_active(change) && stream.status != StreamStatus::Active {
        return Err(Outcome::NotActive);
    }
    Ok(Some(with(view.clone(), after)))
}

/// Whether AWS refuses the change while the stream is CREATING or UPDATING.
fn needs_active(change: &Change) -> bool {
    match change {
        Change::Tags { .. }
        | Change::Policy { .. }
        | Change::Register { .. }
        | Change::Deregister { .. }
        | Change::EndEncryption { .. } => false,
        Change::Retention { .. }
        | Change::IncreaseRetention { .. }
        | Change::DecreaseRetention { .. }
        | Change::RecordSize { .. }
        | Change::ShardMetrics { .. }
        | Change::Encryption { .. }
        | Change::AddDataKey { .. }
        | Change::Distribution { .. }
        | Change::WarmThroughput { .. } => true,
    }
}

fn consumer_mut(stream: &mut Stream, id: u64) -> Result<&mut Consumer, Outcome> {
    let consumers = &mut stream.settings.consumers;
    consumers.iter_mut().find(|consumer| consumer.id == id).ok_or(Outcome::NotFound)
}

fn encrypt(
    stream: &mut Stream,
    key: &Option<String>,
    now: Timestamp,
    limited: bool,
) -> Result<(), Outcome> {
    let settings = &mut stream.settings;
    let changed = recent(&settings.encryption_changed, now);
    if limited && changed.len() >= ENCRYPTION_CHANGES_MAX {
        let reason = format!(
            "The encryption of a stream cannot be changed more than {ENCRYPTION_CHANGES_MAX} times in a \
             rolling 24-hour period. Stream: {}",
            stream.name.plain()
        );
        return Err(Outcome::ChangeLimit { reason });
    }
    settings.encryption_key = key.clone();
    settings.encryption_changed = noted(changed, now, ENCRYPTION_CHANGES_MAX);
    Ok(())
}

fn add_data_key(stream: &mut Stream, key: &StoredKey, drop: &[u32]) -> Result<(), Outcome> {
    let first_shard = stream.free_index();
    let keys = &mut stream.settings.data_keys;
    if key.epoch != keys.newest() + 1 {
        // Another change came first, as if the stream were UPDATING.
        return Err(Outcome::NotActive);
    }
    keys.all.retain(|key| !drop.contains(&key.epoch));
    if keys.all.len() >= DATA_KEYS_MAX {
        let reason = format!(
            "The retained records of stream {} need {DATA_KEYS_MAX} data keys, which is the limit. Try again when \
             the oldest records have expired.",
            stream.name.plain()
        );
        return Err(Outcome::ChangeLimit { reason });
    }
    keys.all.push(key.clone());
    keys.period.get_or_insert(Period { since: key.epoch, first_shard });
    Ok(())
}

fn register(
    view: &View,
    stream: &mut Stream,
    id: u64,
    name: &str,
    tags: &BTreeMap<String, String>,
    now: Timestamp,
) -> Result<(), Outcome> {
    if stream.status == StreamStatus::Creating {
        return Err(Outcome::NotActive);
    }
    if stream.settings.consumer(name).is_some() {
        return Err(Outcome::AlreadyExists);
    }
    check_readers(view, stream, now, "registered consumers")?;
    let consumers = &mut stream.settings.consumers;
    let tags = tags.clone();
    consumers.push(Consumer { name: name.to_owned(), id, created: now, tags, policy: None });
    consumers.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(())
}

/// Refuses another consumer or queue at their common limit.
pub(super) fn check_readers(
    view: &View,
    stream: &Stream,
    now: Timestamp,
    what: &str,
) -> Result<(), Outcome> {
    let commitment = view.commitments.get(account_of(&stream.name));
    let limit = if commitment.is_some_and(|commitment| commitment.holds(now)) {
        COMMITTED_CONSUMERS_MAX
    } else {
        CONSUMERS_MAX
    };
    if stream.settings.consumers.len() + view.queues_of(&stream.name).count() >= limit {
        return Err(Outcome::ChangeLimit {
            reason: format!("a stream has at most {limit} {what}"),
        });
    }
    Ok(())
}

pub(super) fn set_tags(
    tags: &mut BTreeMap<String, String>,
    set: &BTreeMap<String, String>,
    remove: &BTreeSet<String>,
) -> Result<(), Outcome> {
    tags.extend(set.clone());
    tags.retain(|key, _| !remove.contains(key));
    if tags.len() > TAGS_MAX && !set.is_empty() {
        return Err(Outcome::ChangeLimit { reason: format!("more than {TAGS_MAX} tags") });
    }
    Ok(())
}

/// The key of the stream's account in `View::commitments`.
fn account_of(stream: &StreamName) -> &str {
    stream.scope().map_or("", |(account, _)| account)
}

/// Begins an account's commitment, or ends it as soon as that may be.
pub(super) fn commit(view: &View, account: &str, enabled: bool, now: Timestamp) -> Applied {
    let current = view.commitments.get(account).filter(|commitment| commitment.holds(now));
    let next = match (current, enabled) {
        (Some(current), true) => Commitment { ends: None, ..*current },
        (None, true) => Commitment { started: now, ends: None },
        (Some(current), false) if current.ends.is_none() => {
            Commitment { ends: Some(current.earliest_end().max(now)), ..*current }
        }
        (_, false) => return Ok(None),
    };
    if current == Some(&next) {
        return Ok(None);
    }
    let mut after = view.clone();
    after.commitments.insert(account.to_owned(), next);
    Ok(Some(after))
}
