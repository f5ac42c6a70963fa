//! PutResourcePolicy: keeps a policy for a stream, consumer or queue, word by word.
//!
//! A secured cluster refuses a policy that it cannot evaluate. An open one accepts it, and it
//! admits nobody.

use serde_json::Value as Json;
use tristream_base::trust::Stage;
use tristream_proto::domain::limits::POLICY_BYTES_MAX;
use tristream_security::policy::{Kind, Policy};

use super::consumers::check_active;
use super::resource::ResourceArn;
use super::validate::Checks;
use super::{Api, Error, Members, Reply};

/// Sets the policy of a stream, consumer or queue.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let resource = ResourceArn::take(&mut input)?;
    let policy = input.text("Policy")?;
    let mut checks = Checks::new();
    checks.required("policy", &policy);
    resource.check(&mut checks);
    checks.finish()?;

    let resource = resource.find(api).await?;
    resource.check_lives(api)?;
    if let Some(consumer) = &resource.consumer {
        check_active(api, consumer, &format!("stream {} and", resource.stream.name))?;
    }
    let policy = policy.unwrap_or_default();
    let is_secured = api.streams.watch_view().borrow().security.stage() != Stage::Open;
    let evaluable = |()| match Policy::parse(&policy, Kind::Resource) {
        Err(error) if is_secured => Err(error.to_string().trim_end_matches('.').to_owned()),
        _ => Ok(()),
    };
    check_form(&policy).and_then(evaluable).map_err(|why| {
        Error::InvalidArgument(format!("Policy is not a resource policy: {why}."))
    })?;
    resource.set_policy(api, Some(policy)).await
}

/// Checks that each statement says whom it concerns, and what they may do.
fn check_form(text: &str) -> Result<(), String> {
    if text.len() > POLICY_BYTES_MAX {
        return Err(format!("it has more than {POLICY_BYTES_MAX} bytes"));
    }
    let policy: Json = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let statements = match policy.get("Statement") {
        Some(Json::Array(statements)) => statements.iter().collect(),
        Some(statement @ Json::Object(_)) => vec![statement],
        _ => return Err("it has no Statement".to_owned()),
    };
    for statement in statements {
        let is_one = |text: &str, of: &[&str]| of.contains(&text);
        match statement.get("Effect") {
            Some(Json::String(effect)) if is_one(effect, &["Allow", "Deny"]) => {}
            _ => return Err("the Effect of a statement is neither Allow nor Deny".to_owned()),
        }
        for either in [["Principal", "NotPrincipal"], ["Action", "NotAction"]] {
            if either.iter().all(|name| statement.get(name).is_none()) {
                return Err(format!("a statement has no {}", either[0]));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_says_who_may_do_what() {
        let whole = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow",
            "Principal": {"AWS": "111111111111"}, "Action": ["kinesis:PutRecord"], "Resource": "*"}]}"#;
        assert_eq!(check_form(whole), Ok(()));
        assert_eq!(check_form(&whole.replace(['[', ']'], "")), Ok(()), "one statement, one action");
        for (from, to, why) in [
            ("\"Allow\"", "\"Maybe\"", "neither Allow nor Deny"),
            ("Principal", "P", "no Principal"),
            ("Action", "A", "no Action"),
            ("Statement", "S", "no Statement"),
            ("{", "", "line 1"),
        ] {
            let told = check_form(&whole.replace(from, to));
            assert!(told.as_ref().is_err_and(|told| told.contains(why)), "{told:?}");
        }
        let long = format!("{whole}{}", " ".repeat(POLICY_BYTES_MAX));
        assert!(check_form(&long).is_err_and(|told| told.contains("more than")));
    }
}
