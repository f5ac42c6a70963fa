//! The data keys of a stream.

use tristream_proto::domain::Timestamp;
use tristream_security::{Keyring, Lineage, Secret};

use crate::metadata::StreamMode::Provisioned;
use crate::metadata::testing::Trial;
use crate::metadata::{Change, Command, Outcome, Period, StoredKey, cluster_version};

const STOP: Change = Change::Encryption { key: None };

fn command(trial: &Trial, change: Change) -> Command {
    let name = trial.a().name.clone();
    let incarnation = trial.a().incarnation;
    Command::ChangeStream { name, incarnation, change, now: Timestamp(1), limited: false }
}

fn add(epoch: u32, drop: &[u32], is_automatic: bool) -> Change {
    let secret = Secret::new([1; 32]);
    let keyring = Keyring::open(&Lineage::first(&secret), &secret.into()).expect("a keyring");
    let key = StoredKey {
        epoch,
        wrapped: keyring.wrap("", b"", [0; 24]),
        is_from_kms: false,
        is_under_storage_key: false,
    };
    Change::AddDataKey { key_id: "k".to_owned(), key, drop: drop.to_vec(), is_automatic }
}

fn done(trial: &mut Trial, change: Change) -> (Vec<u32>, Option<u32>) {
    trial.done(&command(trial, change));
    let keys = trial.a().settings.data_keys.clone();
    (keys.all.iter().map(|key| key.epoch).collect(), keys.period.map(|period| period.since))
}

#[test]
fn keys_outlast_a_stop_and_an_epoch_is_never_used_twice() {
    let mut trial = Trial::with(2, Provisioned);
    assert_eq!(command(&trial, add(1, &[], false)).since(), cluster_version::SECURITY);
    assert_eq!(done(&mut trial, add(1, &[], false)), (vec![1], Some(1)));
    assert_eq!(trial.a().settings.data_keys.period, Some(Period { since: 1, first_shard: 2 }));
    assert_eq!(done(&mut trial, add(2, &[], false)), (vec![1, 2], Some(1)));
    for epoch in [2, 4] {
        assert_eq!(trial.refused(&command(&trial, add(epoch, &[1], false))), Outcome::NotActive);
    }
    trial.nothing(&command(&trial, Change::EndEncryption { epoch: 2 }));
    assert_eq!(done(&mut trial, STOP), (vec![1, 2], Some(1)));
    trial.nothing(&command(&trial, Change::EndEncryption { epoch: 1 }));
    assert_eq!(done(&mut trial, Change::EndEncryption { epoch: 2 }), (vec![1, 2], None));
    trial.refused(&command(&trial, Change::Encryption { key: Some("k".to_owned()) }));
    assert_eq!(done(&mut trial, add(3, &[1], false)), (vec![2, 3], Some(3)));
}

#[test]
fn an_automatic_key_does_not_turn_encryption_on_again() {
    let mut trial = Trial::with(1, Provisioned);
    let note = Change::Encryption { key: Some("k".to_owned()) };
    assert_eq!(done(&mut trial, note.clone()), (vec![], None));
    done(&mut trial, STOP);
    trial.nothing(&command(&trial, add(1, &[], true)));
    done(&mut trial, note);
    assert_eq!(done(&mut trial, add(1, &[], true)), (vec![1], Some(1)));
}

#[test]
fn a_stream_with_the_most_keys_rotates_only_if_one_is_dropped() {
    let mut trial = Trial::with(1, Provisioned);
    (1..=500).for_each(|epoch| drop(done(&mut trial, add(epoch, &[], false))));
    let refused = trial.refused(&command(&trial, add(501, &[], false)));
    assert!(matches!(refused, Outcome::ChangeLimit { .. }), "{refused:?}");
    assert_eq!(done(&mut trial, add(501, &[7], false)).0.len(), 500);
}
