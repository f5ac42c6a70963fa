//! `tristream key`: creates, lists, revokes and resumes access keys, and issues bearer tokens.

use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use tristream_client::Credentials;
use tristream_proto::domain::Timestamp;
use tristream_proto::wire::Resumption;
use tristream_proto::wire::change_access_request::Change;
use tristream_proto::wire::issue_token_request::Purpose;

use super::{Common, Session};
use crate::text_table::Align::Left;
use crate::text_table::{Table, WIDTH};
use crate::{aws_keys, screen, when};

const HELP: &str = "\
Examples:
  tristream key create shop >> ~/.aws/credentials
  tristream key list shop
  tristream key resume --except shop
  AWS_PROFILE=prometheus tristream key token --ca ca.pem > token";

/// Arguments of `tristream key`.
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
    /// Create a key, and print it once as a profile of a shared credentials file.
    Create {
        /// Name of the user, which also becomes that of the profile.
        user: String,
    },
    /// List the IDs of all keys, or of one user's.
    List {
        /// Name of the user.
        user: Option<String>,
    },
    /// Revoke a key, and the tokens that it has issued.
    Revoke {
        /// The access key ID.
        id: String,
    },
    /// Resume the keys that a restore has paused.
    Resume {
        /// Leave this key paused, or all keys of this user. Repeat the flag, or separate entries
        /// with commas.
        #[arg(long, value_name = "ID|USER", value_delimiter = ',')]
        except: Vec<String>,
    },
    /// Print a bearer token of your own key, with which Prometheus reads /metrics.
    Token {
        /// How long the token is valid; at most ten years.
        #[arg(long, value_name = "TIME", value_parser = when::span, default_value = "365d")]
        valid: Duration,
    },
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let session = Session::open(args.common)?;
    match args.command {
        Command::Create { user } => create(&session, user).await,
        Command::List { user } => list(&session, user).await,
        Command::Revoke { id } => {
            let words = format!("key {id} is revoked");
            session.apply(Change::RevokeKey(id), words).await
        }
        Command::Resume { except } => resume(&session, except).await,
        Command::Token { valid } => {
            let issued = session.client.issue_token(Purpose::Observe, valid).await;
            let issued = issued.map_err(|error| session.explain(error))?;
            let expires = when::show(Timestamp(issued.expires_ms));
            screen::say(format!(
                "this token is valid until {expires}, or until its key is revoked"
            ));
            session.print(json!({ "token": issued.token, "expires": expires }), [issued.token])
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn create(session: &Session, user: String) -> anyhow::Result<()> {
    session.list().await?.user(&user)?;
    let created = session.change(Change::CreateKey(user.clone())).await?;
    let access_key_id = created.access_key_id;
    let secret_access_key = created.secret_access_key;
    let json = json!({
        "user": user,
        "access_key_id": access_key_id,
        "secret_access_key": secret_access_key,
        "lagging": created.lagging,
    });
    screen::say(format!("key {access_key_id} is created; save it now, as it is not shown again"));
    let profile = aws_keys::profile(&user, &Credentials { access_key_id, secret_access_key });
    session.print(json, profile.lines().map(String::from))
}

async fn resume(session: &Session, exceptions: Vec<String>) -> anyhow::Result<()> {
    let before = paused_keys(session).await?;
    let lagging = session.change(Change::ResumeKeys(Resumption { exceptions })).await?.lagging;
    let paused = paused_keys(session).await?;
    let resumed = Vec::from_iter(before.iter().filter(|id| !paused.contains(id)));

    let mut words = format!("resumed keys: {}", resumed.len());
    if !paused.is_empty() {
        let ids = paused.join(", ");
        words += &format!("; still paused: {ids} (revoke them with `tristream key revoke ID`)");
    }
    session.confirm(json!({ "resumed": resumed, "paused": paused, "lagging": lagging }), words)
}

async fn paused_keys(session: &Session) -> anyhow::Result<Vec<String>> {
    let keys = session.list().await?.0.users.into_iter().flat_map(|user| user.keys);
    Ok(keys.filter(|key| key.is_paused).map(|key| key.id).collect())
}

async fn list(session: &Session, user: Option<String>) -> anyhow::Result<()> {
    let listing = session.list().await?;
    let users = match user {
        Some(name) => std::slice::from_ref(listing.user(&name)?),
        None => &listing.0.users,
    };
    let mut table =
        Table::new(&[("ID", Left), ("USER", Left), ("CREATED", Left), ("STATE", Left)], 1);
    let mut all = Vec::new();
    for user in users {
        for key in &user.keys {
            let created = when::show(Timestamp(key.created_ms));
            let state = if key.is_paused { "paused" } else { "active" };
            all.push(json!({
                "access_key_id": key.id,
                "user": user.name,
                "created": created,
                "state": state,
            }));
            table.row(vec![key.id.clone(), user.name.clone(), created, state.to_owned()]);
        }
    }
    session.print(all.into(), table.lines(WIDTH))
}
