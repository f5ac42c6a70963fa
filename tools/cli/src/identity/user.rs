//! `tristream user`: creates, lists, shows and deletes users.

use std::process::ExitCode;

use anyhow::Context;
use serde_json::{Value, json};
use tristream_proto::domain::Timestamp;
use tristream_proto::wire::change_access_request::Change;
use tristream_proto::wire::{Attachment, NewUser, User};

use super::{Common, Session, listed};
use crate::text_table::Align::{Left, Right};
use crate::text_table::{Table, WIDTH};
use crate::when;

const HELP: &str = "\
A new user may do nothing until it has a policy and a key.

Example:
  tristream user create shop
  tristream policy create write-orders --producer orders --attach shop
  tristream key create shop >> ~/.aws/credentials";

/// Arguments of `tristream user`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    common: Common,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a user.
    Create {
        /// Name of the user, or role/NAME for a role.
        name: String,
        /// Its account, as 12 digits. By default the cluster's own.
        #[arg(long, value_name = "ID")]
        account: Option<String>,
        /// Attach this policy. Can be repeated.
        #[arg(long = "policy", value_name = "NAME")]
        policies: Vec<String>,
    },
    /// List all users.
    List,
    /// Show a user's ARN, policies and keys.
    Show {
        /// Name of the user.
        name: String,
    },
    /// Delete a user, and revoke its keys.
    Delete {
        /// Name of the user.
        name: String,
    },
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let session = Session::open(args.common)?;
    match args.command {
        Command::Create { name, account, policies } => {
            create(&session, NewUser { name, account: account.unwrap_or_default() }, policies).await
        }

        Command::List => {
            let users = session.list().await?.0.users;
            let heads = [("NAME", Left), ("ACCOUNT", Left), ("KEYS", Right), ("POLICIES", Left)];
            let mut table = Table::new(&heads, 3);
            for User { name, account, keys, policies, .. } in &users {
                let keys = keys.len().to_string();
                table.row(vec![name.clone(), account.clone(), keys, listed(policies)]);
            }
            session.print(users.iter().map(as_json).collect(), table.lines(WIDTH))
        }

        Command::Show { name } => {
            let listing = session.list().await?;
            let user = listing.user(&name)?;
            let lines = [
                format!("ARN       {}", user.arn),
                format!("created   {}", when::show(Timestamp(user.created_ms))),
                format!("policies  {}", listed(&user.policies)),
                format!("keys      {}", listed(user.keys.iter().map(|key| &key.id))),
            ];
            session.print(as_json(user), lines)
        }

        Command::Delete { name } => {
            session.list().await?.user(&name)?;
            let words = format!("user {name} is deleted, and its keys are revoked");
            session.apply(Change::DeleteUser(name), words).await
        }
    }?;

    Ok(ExitCode::SUCCESS)
}

async fn create(session: &Session, user: NewUser, policies: Vec<String>) -> anyhow::Result<()> {
    let name = user.name.clone();
    let listing = session.list().await?;
    policies.iter().try_for_each(|policy| listing.policy(policy).map(drop))?;
    let mut changed = session.change(Change::CreateUser(user)).await?;
    for policy in policies {
        let attach = Change::Attach(Attachment { user: name.clone(), policy: policy.clone() });
        changed = session.change(attach).await.with_context(|| {
            format!("user {name} was created, but `tristream policy attach {name} {policy}` failed")
        })?;
    }
    let words = if name.starts_with(tristream_security::directory::ROLE_PREFIX) {
        format!("{name} is created; deliveries and functions can now name it")
    } else {
        format!("user {name} is created; give it a key with `tristream key create {name}`")
    };
    session.confirm(json!({ "lagging": changed.lagging }), words)
}

fn as_json(user: &User) -> Value {
    json!({
        "name": user.name,
        "account": user.account,
        "arn": user.arn,
        "created": when::show(Timestamp(user.created_ms)),
        "policies": user.policies,
        "keys": Vec::from_iter(user.keys.iter().map(|key| &key.id)),
    })
}
