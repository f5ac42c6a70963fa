//! Decides which storage keys a backup holds.
//!
//! Invariants: a backup succeeds only if each key that it needs is in it, or in the operator's
//! hands. A key that the previous backup holds stays, unless the operator keeps it. Must not know
//! how a backup is stored.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tristream_security::{KeyCopy, Keyring, Lineage, Secret};

use crate::storage_key::{self, KeyFile, NAME};
use crate::{screen, secrets};

/// What becomes of the storage keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Choice {
    Include,
    Kept,
}

/// The flags.
#[derive(Debug, clap::Args)]
pub(super) struct KeyFlags {
    /// `include` puts the storage key of the encrypted streams into the backup, and `kept` says
    /// that you keep a copy elsewhere. By default, a directory includes a generated key.
    #[arg(
        long,
        env = "TRISTREAM_BACKUP_STORAGE_KEY",
        value_enum,
        value_name = "include|kept",
        hide_possible_values = true
    )]
    pub(super) storage_key: Option<Choice>,
    /// File from which the storage key is included. By default, `storage-key` in the secrets
    /// directory.
    #[arg(long, env = storage_key::VARIABLE, value_name = "FILE")]
    storage_key_file: Option<PathBuf>,
}

/// What the cluster says about its keys.
#[derive(Debug, Default)]
pub(super) struct Needs {
    /// The storage keys that a restore needs.
    pub(super) ids: Vec<String>,
    /// Those that may exist only on the cluster's disks.
    pub(super) local_ids: Vec<String>,
    /// The cluster's secret, if it has one.
    pub(super) secret_id: Option<String>,
}

/// The keys of one backup.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) copies: Vec<KeyCopy>,
    /// The keys that are neither in the backup, nor known to be kept elsewhere.
    pub(super) missing_ids: Vec<String>,
}

/// A storage key that this command can read.
struct Readable {
    key: Secret,
    is_generated: bool,
    is_in_secrets_dir: bool,
}

impl KeyFlags {
    /// The keys for a backup in a directory whose previous backup holds the `earlier` copies. It
    /// does not fail, because a backup without its key is better than none.
    pub(super) fn gather(
        &self,
        needs: &Needs,
        earlier: &[KeyCopy],
        secrets_dir: Option<&Path>,
    ) -> Held {
        if needs.ids.is_empty() {
            return Held::default();
        }

        let readable = self.readable(secrets_dir);
        let mut held = choose(self.storage_key, needs, earlier, &readable);
        let Some(secret_id) = needs.secret_id.as_ref().filter(|_| !held.copies.is_empty()) else {
            return held;
        };

        match keyring(secret_id, secrets_dir) {
            Ok(keyring) => {
                let seal = |copy: KeyCopy| copy.sealed(&keyring, rand::random());
                held.copies = held.copies.into_iter().map(seal).collect();
            }
            // Without the secret, only the copies that the directory has already are kept.
            Err(error) => {
                for new in held.copies.extract_if(.., |copy| !earlier.contains(copy)) {
                    screen::say(format!("cannot seal the storage key {}: {error:#}", new.id));
                    held.missing_ids.push(new.id);
                }
            }
        }
        held
    }

    fn readable(&self, secrets_dir: Option<&Path>) -> Vec<Readable> {
        let named = self.storage_key_file.clone().map(|file| (file, false));
        let usual = secrets_dir.map(|dir| (dir.join(NAME), true)).filter(|it| it.0.exists());

        let mut all = Vec::new();
        for (path, is_in_secrets_dir) in named.into_iter().chain(usual) {
            match KeyFile::read(&path) {
                Ok(file) => all.extend(file.keys.all().iter().map(|key| Readable {
                    key: key.clone(),
                    is_generated: file.is_generated(key.id()),
                    is_in_secrets_dir,
                })),
                Err(error) => screen::say(format!("{error:#}")),
            }
        }
        all
    }
}

fn choose(
    choice: Option<Choice>,
    needs: &Needs,
    earlier: &[KeyCopy],
    readable: &[Readable],
) -> Held {
    let mut held = Held::default();
    if choice == Some(Choice::Kept) {
        return held;
    }

    for id in &needs.ids {
        let earlier = earlier.iter().find(|copy| copy.id == *id);
        let found = readable.iter().find(|it| it.key.id() == id);
        let is_wanted = choice == Some(Choice::Include) || found.is_some_and(|it| it.is_generated);
        let is_local = needs.local_ids.contains(id) || found.is_some_and(|it| it.is_in_secrets_dir);

        match (earlier, found) {
            (Some(copy), _) => held.copies.push(copy.clone()),
            (None, Some(found)) if is_wanted => held.copies.push(KeyCopy::of(&found.key)),
            _ if is_wanted || is_local => held.missing_ids.push(id.clone()),
            // The operator has supplied this key.
            _ => {}
        }
    }
    held
}

fn keyring(secret_id: &str, secrets_dir: Option<&Path>) -> anyhow::Result<Keyring> {
    let missing = || format!("that needs the cluster secret {secret_id} in --secrets DIR");
    let secrets = secrets::find(secrets_dir.with_context(missing)?)?.with_context(missing)?;
    let secret = secrets.get(secret_id).with_context(missing)?;
    Ok(Keyring::open(&Lineage::first(secret), &secrets)?)
}

/// Says what a restore needs besides the backup, which holds the storage keys `included_ids`.
pub(super) fn remind(secret_id: Option<&str>, needed_ids: &[String], included_ids: &[String]) {
    if let Some(id) = secret_id {
        screen::say(format!(
            "A restore needs the cluster secret {id}, which is not in the backup. Keep a copy in \
             another place."
        ));
    }
    storage_key::remind_of(needed_ids, included_ids);
}

/// Fails if keys are missing. `how` says what else `--storage-key include` needs.
pub(super) fn check_none_missing(missing_ids: &[String], how: &str) -> anyhow::Result<()> {
    ensure!(
        missing_ids.is_empty(),
        "the backup is written, but lacks the storage key {}, which may exist only on the \
         cluster's disks. Without it, no encrypted record can be restored. Back up again with \
         `--storage-key include`{how}, or copy the file `{NAME}` of the secrets directory to a \
         safe place and pass `--storage-key kept`",
        missing_ids.join(" and ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Choice::{Include, Kept};
    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Key {
        Generated,
        Unmarked,
        Named,
        Unreadable,
    }

    /// Whether the backup holds the key, and whether it misses it.
    fn outcome(choice: Option<Choice>, key: Key, is_local: bool, was_held: bool) -> (bool, bool) {
        let secret = Secret::new([7; 32]);
        let ids = vec![secret.id().to_owned()];
        let local_ids = if is_local { ids.clone() } else { Vec::new() };
        let earlier = Vec::from_iter(was_held.then(|| KeyCopy::of(&secret)));
        let readable = match key {
            Key::Unreadable => Vec::new(),
            _ => vec![Readable {
                key: secret,
                is_generated: matches!(key, Key::Generated),
                is_in_secrets_dir: !matches!(key, Key::Named),
            }],
        };

        let held = choose(choice, &Needs { ids, local_ids, secret_id: None }, &earlier, &readable);
        (!held.copies.is_empty(), !held.missing_ids.is_empty())
    }

    #[test]
    fn a_key_is_included_kept_elsewhere_or_missed() {
        const HELD: (bool, bool) = (true, false);
        const MISSED: (bool, bool) = (false, true);
        const ELSEWHERE: (bool, bool) = (false, false);

        for case @ (choice, key, is_local, was_held, expected) in [
            (None, Key::Generated, true, false, HELD),
            (None, Key::Unmarked, true, false, MISSED),
            (None, Key::Unmarked, false, false, MISSED),
            (None, Key::Unreadable, true, false, MISSED),
            (None, Key::Unreadable, false, false, ELSEWHERE),
            (None, Key::Named, false, false, ELSEWHERE),
            (None, Key::Unmarked, true, true, HELD),
            (None, Key::Unreadable, true, true, HELD),
            (Some(Include), Key::Unmarked, true, false, HELD),
            (Some(Include), Key::Named, false, false, HELD),
            (Some(Include), Key::Unreadable, false, false, MISSED),
            (Some(Kept), Key::Generated, true, true, ELSEWHERE),
            (Some(Kept), Key::Unreadable, true, false, ELSEWHERE),
        ] {
            assert_eq!(outcome(choice, key, is_local, was_held), expected, "{case:?}");
        }
    }
}
