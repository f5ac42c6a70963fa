//! Users, their access keys and their policies, as the metadata stores them, and the changes of
//! these.
//!
//! Both are stored formats. Invariants: every key belongs to a user, and every attached policy
//! exists. Applying a change never parses a policy, so nodes of different versions agree on the
//! outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use tristream_proto::domain::limits::POLICY_BYTES_MAX;
use tristream_proto::domain::{Timestamp, is_account};

use crate::Wrapped;
use crate::policy::{Kind, Policy};

/// A user whose name begins with this is a role, which has no keys.
pub const ROLE_PREFIX: &str = "role/";
/// The most users, as in IAM.
pub(crate) const USERS_MAX: usize = 5_000;
/// The most keys of one user.
pub(crate) const USER_KEYS_MAX: usize = 10;
/// The most policies that are attached to one user.
pub(crate) const USER_POLICIES_MAX: usize = 20;
/// The most bytes in all policies together.
pub(crate) const POLICIES_BYTES_MAX: usize = 4 << 20;
/// The most policies.
pub(crate) const POLICIES_MAX: usize = 5_000;

/// All users, keys and policies of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// By name, which is unique across accounts.
    pub users: BTreeMap<String, Arc<User>>,
    /// By access key ID.
    pub keys: BTreeMap<String, Arc<Key>>,
    /// By name.
    pub policies: BTreeMap<String, Arc<Document>>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Its account.
    pub account: String,
    /// When it was created.
    pub created: Timestamp,
    /// The names of its policies.
    pub policies: BTreeSet<String>,
}

/// An access key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The name of its user.
    pub user: String,
    /// When it was created.
    pub created: Timestamp,
    /// Its secret, wrapped for [`Key::context`].
    pub secret: Wrapped,
    /// Whether a restore has paused it, because it may have been revoked after the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
}

impl Key {
    /// What the secret of a key is wrapped for.
    pub fn context(id: &str, user: &str) -> String {
        format!("access key {id} of {user}")
    }
}

/// The text of an identity policy, which is parsed at its first use.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Document {
    /// The text as it was put.
    pub text: String,
    #[serde(skip)]
    parsed: OnceLock<Policy>,
}

impl Document {
    /// The policy. One that this version cannot read denies everything.
    pub fn policy(&self) -> &Policy {
        self.parsed.get_or_init(|| Policy::parse_or_deny(&self.text, Kind::Identity))
    }
}

impl PartialEq for Document {
    fn eq(&self, other: &Document) -> bool {
        self.text == other.text
    }
}

impl Eq for Document {}

/// A change of the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are those of the types above")]
pub enum Change {
    /// Adds a user without keys or policies.
    CreateUser { name: String, account: String, now: Timestamp },
    /// Removes a user and its keys.
    DeleteUser { name: String },
    /// Adds a key.
    CreateKey { id: String, key: Key },
    /// Removes a key.
    RevokeKey { id: String },
    /// Resumes the paused keys, except those that have these IDs or belong to these users.
    ResumeKeys { exceptions: Vec<String> },
    /// Adds or replaces a policy.
    PutPolicy { name: String, text: String },
    /// Removes a policy that is not attached.
    DeletePolicy { name: String },
    /// Gives a user a policy.
    Attach { user: String, policy: String },
    /// Takes a policy from a user.
    Detach { user: String, policy: String },
}

impl Change {
    /// Checks everything that does not depend on the directory. The proposer does this.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Change::CreateUser { account, .. } if !is_account(account) => {
                Err("an account must be 12 digits".to_owned())
            }
            Change::CreateUser { name, .. } => {
                check_name("user", name.strip_prefix(ROLE_PREFIX).unwrap_or(name), 64)
            }
            Change::CreateKey { key, .. } if key.user.starts_with(ROLE_PREFIX) => {
                Err("a role has no keys: workers and users assume it with their own keys"
                    .to_owned())
            }
            Change::PutPolicy { text, .. } if text.len() > POLICY_BYTES_MAX => {
                Err(format!("a policy must have at most {POLICY_BYTES_MAX} bytes"))
            }
            Change::PutPolicy { name, text } => {
                check_name("policy", name, 128)?;
                Policy::parse(text, Kind::Identity).map(drop).map_err(|error| error.to_string())
            }
            _ => Ok(()),
        }
    }
}

/// IAM's rule for names.
fn check_name(kind: &str, name: &str, length_max: usize) -> Result<(), String> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte);
    if (1..=length_max).contains(&name.len()) && name.bytes().all(is_legal) {
        return Ok(());
    }
    Err(format!("the name of a {kind} must be 1 to {length_max} letters, digits or +=,.@_-"))
}

impl Directory {
    /// The directory after a change, or why the change is refused.
    pub fn apply(&self, change: &Change) -> Result<Directory, String> {
        let mut after = self.clone();
        match change {
            Change::CreateUser { name, account, now } => {
                if self.users.contains_key(name) {
                    return Err(format!("the user {name} already exists"));
                }
                room(self.users.len(), USERS_MAX, "a cluster", "users")?;
                let user = User { account: account.clone(), created: *now, policies: [].into() };
                after.users.insert(name.clone(), Arc::new(user));
            }
            Change::DeleteUser { name } => {
                after.users.remove(name).ok_or_else(|| missing("user", name))?;
                after.keys.retain(|_, key| key.user != *name);
            }
            Change::CreateKey { id, key } => {
                after.user_mut(&key.user)?;
                let count = self.keys.values().filter(|other| other.user == key.user).count();
                room(count, USER_KEYS_MAX, "a user", "keys")?;
                after.keys.insert(id.clone(), Arc::new(key.clone()));
            }
            Change::RevokeKey { id } => {
                after.keys.remove(id).ok_or_else(|| missing("key", id))?;
            }
            Change::ResumeKeys { exceptions } => after.resume_keys(exceptions)?,
            Change::PutPolicy { name, text } => {
                let document = Document { text: text.clone(), parsed: OnceLock::new() };
                if after.policies.insert(name.clone(), Arc::new(document)).is_none() {
                    room(self.policies.len(), POLICIES_MAX, "a cluster", "policies")?;
                }
                let bytes: usize = after.policies.values().map(|it| it.text.len()).sum();
                room(
                    bytes.saturating_sub(1),
                    POLICIES_BYTES_MAX,
                    "a cluster",
                    "bytes of policies",
                )?;
            }
            Change::DeletePolicy { name } => {
                if let Some((user, _)) = self.users.iter().find(|it| it.1.policies.contains(name)) {
                    return Err(format!(
                        "the policy {name} is attached to {user}: detach it first"
                    ));
                }
                after.policies.remove(name).ok_or_else(|| missing("policy", name))?;
            }
            Change::Attach { user, policy } => {
                self.policies.get(policy).ok_or_else(|| missing("policy", policy))?;
                let policies = &mut after.user_mut(user)?.policies;
                policies.insert(policy.clone());
                room(policies.len() - 1, USER_POLICIES_MAX, "a user", "policies")?;
            }
            Change::Detach { user, policy } => {
                if !after.user_mut(user)?.policies.remove(policy) {
                    return Err(format!("the policy {policy} is not attached to {user}"));
                }
            }
        }

        Ok(after)
    }

    /// Pauses all keys.
    pub fn pause_keys(&mut self) {
        for key in self.keys.values_mut() {
            Arc::make_mut(key).is_paused = true;
        }
    }

    /// Whether this is the ID of a paused key.
    pub fn is_paused(&self, id: &str) -> bool {
        self.keys.get(id).is_some_and(|key| key.is_paused)
    }

    fn resume_keys(&mut self, exceptions: &[String]) -> Result<(), String> {
        // A misspelled exception would resume the very key that must stay paused.
        let is_known =
            |name: &String| self.keys.contains_key(name) || self.users.contains_key(name);
        if let Some(unknown) = exceptions.iter().find(|name| !is_known(name)) {
            return Err(format!("{}, so no key was resumed", missing("key or user", unknown)));
        }

        for (id, key) in &mut self.keys {
            let is_excepted = exceptions.contains(id) || exceptions.contains(&key.user);
            if key.is_paused && !is_excepted {
                Arc::make_mut(key).is_paused = false;
            }
        }
        Ok(())
    }

    /// The policies of a user, with their names.
    pub fn policies_of<'a>(&'a self, user: &'a User) -> Vec<(&'a str, &'a Policy)> {
        let named = |name: &'a String| Some((name.as_str(), self.policies.get(name)?.policy()));
        user.policies.iter().filter_map(named).collect()
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, String> {
        self.users.get_mut(name).map(Arc::make_mut).ok_or_else(|| missing("user", name))
    }
}

fn missing(kind: &str, name: &str) -> String {
    format!("there is no {kind} {name}")
}

/// Refuses to add one to `count`.
fn room(count: usize, max: usize, owner: &str, things: &str) -> Result<(), String> {
    if count < max { Ok(()) } else { Err(format!("{owner} can have at most {max} {things}")) }
}

#[cfg(test)]
mod tests;
