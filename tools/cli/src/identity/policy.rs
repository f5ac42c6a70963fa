//! `tristream policy`: manages the policies of users, and explains their decisions.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, anyhow, ensure};
use serde_json::json;
use tristream_proto::domain::StreamName;
use tristream_proto::wire::change_access_request::Change;
use tristream_proto::wire::{Attachment, CheckAccessRequest, NamedPolicy, User};
use tristream_security::policy::{self, Kind, Policy};

use super::{Common, Listing, Session, listed};
use crate::text_table::Align::Left;
use crate::text_table::{Table, WIDTH};
use crate::{screen, text_file};

const HELP: &str = "\
Policies are IAM's JSON. For the resource policy of a stream, see `tristream stream policy`.

Examples:
  tristream policy create write-orders --producer 'orders-*' --attach shop
  tristream policy create read-orders --consumer orders --application mail
  tristream policy create custom policy.json --replace
  tristream policy check shop kinesis:PutRecord orders";

/// Arguments of `tristream policy`.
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
    /// Create a policy from a file or a template.
    #[command(override_usage = CREATE_USAGE)]
    Create(Create),
    /// List all policies and their users.
    List,
    /// Print the JSON of a policy.
    Show {
        /// Name of the policy.
        name: String,
    },
    /// Delete a policy that is not attached.
    Delete {
        /// Name of the policy.
        name: String,
    },
    /// Give a user a policy.
    Attach(Pair),
    /// Take a policy from a user.
    Detach(Pair),
    /// Explain whether a user may make a request. The exit status is 1 if not.
    Check {
        /// Name of the user.
        user: String,
        /// For example kinesis:PutRecord.
        action: String,
        /// An ARN, `*`, or the name of a stream in the user's account.
        resource: String,
        /// The address from which the request comes.
        #[arg(long, value_name = "IP")]
        source_ip: Option<IpAddr>,
        /// The request uses TLS.
        #[arg(long)]
        tls: bool,
    },
}

/// Clap would show the group of sources before the name, which is not their order.
const CREATE_USAGE: &str = "tristream policy create [OPTIONS] <NAME> \
                            <FILE|--producer <STREAM>|--consumer <STREAM>|--observer|--administrator>";

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
struct Create {
    /// Name of the policy.
    name: String,
    /// A file with the policy; `-` is standard input.
    #[arg(group = "source")]
    file: Option<PathBuf>,
    /// Allow writing to a stream: a name, which may have the wildcards * and ?, or an ARN. A plain
    /// name belongs to the account of the users in --attach, or else to that of the cluster.
    #[arg(long, value_name = "STREAM", group = "source")]
    producer: Option<String>,
    /// Allow reading a stream, which is specified in the same way.
    #[arg(long, value_name = "STREAM", group = "source")]
    consumer: Option<String>,
    /// With --consumer, also allow the checkpoints of this KCL application or consumer group.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["file", "producer", "observer", "administrator"])]
    application: Option<String>,
    /// Allow reading the status, the metrics and the console, but no records.
    #[arg(long, group = "source")]
    observer: bool,
    /// Allow everything.
    #[arg(long, group = "source")]
    administrator: bool,
    /// Attach the policy to this user. Can be repeated.
    #[arg(long, value_name = "USER")]
    attach: Vec<String>,
    /// Replace the policy if it exists. It stays attached to its users.
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, clap::Args)]
struct Pair {
    /// Name of the user.
    user: String,
    /// Name of the policy.
    policy: String,
}

impl Pair {
    async fn check(self, session: &Session) -> anyhow::Result<Attachment> {
        let listing = session.list().await?;
        listing.user(&self.user)?;
        listing.policy(&self.policy)?;
        Ok(Attachment { user: self.user, policy: self.policy })
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let session = Session::open(args.common)?;
    match args.command {
        Command::Create(args) => create(&session, args).await,
        Command::List => list(&session, &session.list().await?),
        Command::Show { name } => {
            let text = session.list().await?.policy(&name)?.document.clone();
            let json = serde_json::from_str(&text).unwrap_or_else(|_| json!(text));
            session.print(json, text.lines().map(screen::harmless))
        }
        Command::Delete { name } => {
            session.list().await?.policy(&name)?;
            let words = format!("policy {name} is deleted");
            session.apply(Change::DeletePolicy(name), words).await
        }
        Command::Attach(pair) => {
            let words = format!("policy {} is attached to {}", pair.policy, pair.user);
            let listing = session.list().await?;
            let user = listing.user(&pair.user)?;
            warn_if_foreign(&listing.policy(&pair.policy)?.document, user, &listing);
            session.apply(Change::Attach(pair.check(&session).await?), words).await
        }
        Command::Detach(pair) => {
            let words = format!("policy {} is detached from {}", pair.policy, pair.user);
            session.apply(Change::Detach(pair.check(&session).await?), words).await
        }
        Command::Check { user, action, resource, source_ip, tls: is_over_tls } => {
            let source_ip = source_ip.map(|ip| ip.to_string()).unwrap_or_default();
            let request = CheckAccessRequest { user, action, resource, source_ip, is_over_tls };
            return check(&session, request).await;
        }
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn create(session: &Session, args: Create) -> anyhow::Result<()> {
    let name = &args.name;
    let listing = session.list().await?;

    // Only the arguments decide, so that the same command always gives the same policy.
    let named = Vec::from_iter(listing.0.users.iter().filter(|it| args.attach.contains(&it.name)));
    let shared = named.first().filter(|first| named.iter().all(|it| it.account == first.account));
    let document = args.document(shared.map_or(&listing.0.account, |user| &user.account))?;

    if let Some(User { account, .. }) = shared
        && args.file.is_none()
        && document != args.document(&listing.0.account)?
    {
        screen::say(format!(
            "the policy names the stream in account {account}, like its users; for a shared stream, give ACCOUNT/REGION/NAME"
        ));
    }

    let parsed = Policy::parse(&document, Kind::Identity)
        .map_err(|why| anyhow!("the policy is invalid: {}", screen::harmless(&why.to_string())))?;
    args.attach.iter().try_for_each(|user| listing.user(user).map(drop))?;
    let differs = listing.policy(name).is_ok_and(|existing| existing.document != document);
    ensure!(args.replace || !differs, "policy {name} already exists: add --replace to change it");

    warn(&parsed);
    let has_it = |user: &&User| args.attach.contains(&user.name) || user.policies.contains(name);
    listing
        .0
        .users
        .iter()
        .filter(has_it)
        .for_each(|user| warn_if_foreign(&document, user, &listing));

    let put = Change::PutPolicy(NamedPolicy { name: name.clone(), document });
    let mut changed = session.change(put).await?;
    for user in &args.attach {
        let attach = Change::Attach(Attachment { user: user.clone(), policy: name.clone() });
        changed = session.change(attach).await.with_context(|| {
            format!("policy {name} was saved, but `tristream policy attach {user} {name}` failed")
        })?;
    }

    let words = if args.attach.is_empty() {
        format!("policy {name} is saved")
    } else {
        format!("policy {name} is saved, and attached to {}", listed(&args.attach))
    };
    session.confirm(json!({ "lagging": changed.lagging }), words)
}

/// Says what cannot work in a policy.
pub(crate) fn warn(policy: &Policy) {
    for warning in policy.warnings() {
        screen::say(format!("warning: {}", screen::harmless(&warning)));
    }
}

/// A template that was made for the cluster's account does not cover the streams of a user of
/// another one.
fn warn_if_foreign(document: &str, User { name, account, .. }: &User, listing: &Listing) {
    let home = &listing.0.account;
    let covers = |it| document.contains(&format!(":*:{it}:stream/"));
    if covers(home) && !covers(account) {
        screen::say(format!(
            "warning: the policy names streams of account {home}, but {name} belongs to {account}"
        ));
    }
}

impl Create {
    fn document(&self, account: &str) -> anyhow::Result<String> {
        Ok(match (&self.file, &self.producer, &self.consumer) {
            (Some(file), ..) => text_file::read(file)?,
            (_, Some(stream), _) => policy::producer(&stream_arn(stream, account)?),
            (.., Some(stream)) => {
                policy::consumer(&stream_arn(stream, account)?, self.application.as_deref())
            }
            _ if self.administrator => policy::administrator(),
            _ => policy::observer(),
        })
    }
}

/// The ARN of a stream in a template. A plain name means any region of the account.
fn stream_arn(stream: &str, own_account: &str) -> anyhow::Result<String> {
    if stream.starts_with("arn:") {
        return Ok(stream.to_owned());
    }
    let name = stream.replace(['*', '?'], "x").parse::<StreamName>().ok();
    name.with_context(|| format!("{stream:?} is neither the name of a stream nor an ARN"))?;
    Ok(match stream.split('/').collect::<Vec<_>>()[..] {
        [account, region, name] => format!("arn:aws:kinesis:{region}:{account}:stream/{name}"),
        _ => format!("arn:aws:kinesis:*:{own_account}:stream/{stream}"),
    })
}

fn list(session: &Session, Listing(listing): &Listing) -> anyhow::Result<()> {
    let mut table = Table::new(&[("NAME", Left), ("USERS", Left)], 1);
    let mut all = Vec::new();
    for NamedPolicy { name, .. } in &listing.policies {
        let users = listing.users.iter().filter(|user| user.policies.contains(name));
        let users: Vec<&String> = users.map(|user| &user.name).collect();
        all.push(json!({ "name": name, "users": users }));
        table.row(vec![name.clone(), listed(users)]);
    }
    session.print(all.into(), table.lines(WIDTH))
}

async fn check(session: &Session, request: CheckAccessRequest) -> anyhow::Result<ExitCode> {
    let subject = format!("{} by {}", request.action, request.user);
    let checked = session.client.check_access(request).await.map_err(|it| session.explain(it))?;
    let is_allowed = checked.is_allowed;
    let resource = checked.resource;
    let why = checked.explanation;
    let verdict = if is_allowed { "allowed" } else { "denied" };
    let reasons = why.iter().map(|sentence| format!("  {sentence}"));
    let lines = [format!("{verdict}: {subject} on {resource}")].into_iter().chain(reasons);
    let json = json!({ "allowed": is_allowed, "resource": resource, "explanation": why });
    session.print(json, lines.map(|line| screen::harmless(&line)))?;
    Ok(if is_allowed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        create: Create,
    }

    fn document(flags: &str) -> anyhow::Result<String> {
        let words = ["create", "p"].into_iter().chain(flags.split_whitespace());
        Line::try_parse_from(words)?.create.document("000000000000")
    }

    #[test]
    fn a_policy_has_exactly_one_valid_source() {
        for (flags, expected) in [
            ("--producer a-*", "arn:aws:kinesis:*:000000000000:stream/a-*"),
            ("--producer 111111111111/eu-*/a", "arn:aws:kinesis:eu-*:111111111111:stream/a"),
            ("--consumer arn:aws:kinesis:r:1:stream/a --application b", "dynamodb:r:1:table/b"),
            ("--observer", "tristream:Observe"),
            ("--administrator", "\"*\""),
        ] {
            assert!(document(flags).unwrap().contains(expected), "{flags}");
        }
        let misplaced = "--producer a --application b";
        for bad in ["", "--application b", "f --observer", misplaced, "--producer a/b"] {
            assert!(document(bad).is_err(), "{bad}");
        }
    }
}
