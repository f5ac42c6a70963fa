//! The commands that manage who may call a secured cluster: `user`, `key` and `policy`, and the
//! login of `console`.
//!
//! Invariant: a secret key or a token is printed only on standard output. Must not decide what a
//! policy allows.

pub(super) mod console;
pub(super) mod key;
pub(super) mod policy;
pub(super) mod user;

use anyhow::{Context, anyhow};
use serde_json::Value;
use tristream_client::{Client, Error};
use tristream_proto::wire::change_access_request::Change;
use tristream_proto::wire::{ChangeAccessResponse, ListAccessResponse, NamedPolicy, User};

use crate::endpoints::{Endpoints, explain};
use crate::screen;

/// The flags of all these commands.
#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Print the result as JSON.
    #[arg(long, global = true)]
    json: bool,
}

/// One command's connection to the cluster, and its output.
struct Session {
    client: Client,
    flags: Common,
}

impl Session {
    fn open(flags: Common) -> anyhow::Result<Session> {
        Ok(Session { client: flags.endpoints.client()?, flags })
    }

    async fn list(&self) -> anyhow::Result<Listing> {
        self.client.list_access().await.map(Listing).map_err(|error| self.explain(error))
    }

    /// Makes a change, and warns about nodes that have not confirmed it.
    async fn change(&self, change: Change) -> anyhow::Result<ChangeAccessResponse> {
        let changed = self.client.change_access(change).await.map_err(|it| self.explain(it))?;
        for zone in &changed.lagging {
            screen::say(format!(
                "warning: {zone} has not confirmed the change, and follows the old rules until it \
                 catches up (see `tristream status`)"
            ));
        }
        Ok(changed)
    }

    /// Makes a change that has no result, and confirms it with `words`.
    async fn apply(&self, change: Change, words: String) -> anyhow::Result<()> {
        let lagging = self.change(change).await?.lagging;
        self.confirm(serde_json::json!({ "lagging": lagging }), words)
    }

    fn confirm(&self, json: Value, words: String) -> anyhow::Result<()> {
        screen::say(words);
        self.print(json, [])
    }

    fn print(&self, json: Value, lines: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
        if self.flags.json {
            Ok(screen::line(json.to_string())?)
        } else {
            Ok(lines.into_iter().try_for_each(screen::line)?)
        }
    }

    /// The usual advice for these kinds of error is about streams.
    fn explain(&self, error: Error) -> anyhow::Error {
        match error {
            Error::Invalid(why) | Error::AlreadyExists(why) | Error::LimitExceeded(why) => {
                anyhow!(screen::harmless(&why))
            }
            _ => explain(error, &self.flags.endpoints),
        }
    }
}

/// The users and policies of a cluster.
struct Listing(ListAccessResponse);

impl Listing {
    fn user(&self, name: &str) -> anyhow::Result<&User> {
        let found = self.0.users.iter().find(|user| user.name == name);
        found.with_context(|| format!("there is no user {name} (see `tristream user list`)"))
    }

    fn policy(&self, name: &str) -> anyhow::Result<&NamedPolicy> {
        let found = self.0.policies.iter().find(|policy| policy.name == name);
        found.with_context(|| format!("there is no policy {name} (see `tristream policy list`)"))
    }
}

/// Names with commas between them, or `-` if there are none.
pub(super) fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    if names.is_empty() { "-".to_owned() } else { names.join(", ") }
}
