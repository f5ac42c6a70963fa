//! AssumeRole: temporary credentials for a role (docs/reference/policies.md, "Temporary
//! credentials").
//!
//! On an open cluster, the access key is the role's account, which it thereby selects, and the
//! token is the session's ARN.

use std::time::Duration;

use sha2::{Digest, Sha256};
use tristream_aws::validate::{Checks, Pattern, Text};
use tristream_aws::{Exception, Members, partition};
use tristream_security::directory::ROLE_PREFIX;
use tristream_security::session::Session;
use tristream_services::access::assumed_role_arn;

use crate::services::{Caller, Context, Outcome};

const HOUR: i64 = 3_600;

static ROLE: Pattern = Pattern::new(r"arn:[\w-]+:iam::\d{12}:role/([!-~]*/)?[\w+=,.@-]{1,64}");
static NAME: Pattern = Pattern::new(r"[\w+=,.@-]*");
static EXTERNAL_ID: Pattern = Pattern::new(r"[\w+=,.@:\/-]*");

/// The account and the name in a role's ARN. Roles have no paths here.
fn role_in(arn: &str) -> (&str, String) {
    let name = arn.rsplit('/').next().unwrap_or_default();
    (arn.split(':').nth(4).unwrap_or_default(), format!("{ROLE_PREFIX}{name}"))
}

/// The ARN of the role, as policies see it.
pub(super) fn resource(caller: Caller<'_>, input: &Members) -> String {
    match input.peek("RoleArn").filter(|it| ROLE.matches(it)).map(role_in) {
        Some((account, role)) => {
            format!("arn:{}:iam::{account}:{role}", partition::of(caller.region))
        }
        None => "*".to_owned(),
    }
}

/// The `AssumedRoleId` of the session that has this ARN.
pub(super) fn session_id(arn: &str) -> String {
    let (role, session) = arn.rsplit_once('/').unwrap_or_default();
    format!("AROA{:.17}:{session}", hex::encode(Sha256::digest(role)).to_uppercase())
}

pub(super) async fn run(context: &Context<'_>, caller: Caller<'_>, mut input: Members) -> Outcome {
    let api = context.cluster()?;
    let role_arn = resource(caller, &input);
    let given = input.text("RoleArn")?;
    let name = input.text("RoleSessionName")?;
    let seconds = input.integer("DurationSeconds")?;
    let has_policy = input.text("Policy")?.is_some()
        || input.list("PolicyArns")?.is_some_and(|it| !it.is_empty());
    let is_chained = caller.call.and_then(|it| it.principal()?.session_arn()).is_some();
    let mut checks = Checks::new();
    checks.required("roleArn", &given);
    checks.text("roleArn", given.as_deref(), Text::new(20, 2_048).matching(&ROLE));
    checks.required("roleSessionName", &name);
    checks.text("roleSessionName", name.as_deref(), Text::new(2, 64).matching(&NAME));
    checks.text(
        "externalId",
        input.text("ExternalId")?.as_deref(),
        Text::new(2, 1_224).matching(&EXTERNAL_ID),
    );
    checks.integer("durationSeconds", seconds, 900, if is_chained { HOUR } else { 12 * HOUR });
    checks.finish()?;

    let (account, role) = role_in(&role_arn);
    let name = name.unwrap_or_default();
    let arn = assumed_role_arn(&role_arn, &name);
    let expires =
        api.clock.now().after(Duration::from_secs(seconds.unwrap_or(HOUR).unsigned_abs()));
    let mut key = (account.to_owned(), arn.clone(), "unchecked".to_owned());
    if let Some(call) = caller.call.filter(|it| it.is_checked()) {
        let id = format!("ASIA{:016X}", api.entropy.u64());
        let session = Session { id: id.clone(), name, role, expires, ..Session::default() };
        let opened = if has_policy {
            Err(Exception::validation().with_message("Tristream does not support session policies (Policy, PolicyArns). Use a role with fewer permissions."))
        } else {
            call.open_session(account, session).await
        };
        match opened {
            Ok((token, secret)) => key = (id, token, secret),
            Err(refusal) if call.is_enforced() => return Err(refusal),
            // A trial refuses nothing, and reports the calls with the credentials of an open
            // cluster.
            Err(_) => {}
        }
    }
    let (id, token, secret) = key;
    let credentials = Members::new()
        .with("AccessKeyId", id)
        .with("SecretAccessKey", secret)
        .with("SessionToken", token)
        .with("Expiration", expires);
    let user = Members::new().with("AssumedRoleId", session_id(&arn)).with("Arn", arn);
    Ok(Some(Members::new().with("Credentials", credentials).with("AssumedRoleUser", user)))
}
