//! Roles. A role is a user whose name begins with `role/`. It has no key: a native call that is
//! signed with another key names it in a header, and then has its permissions.
//!
//! Invariant: the call keeps the key that signed it, so it ends with that key or its right to the
//! role.

use http::request::Parts;
use tristream_aws::Exception;
use tristream_boxed::boxed;
use tristream_proto::domain::is_job_group;
use tristream_proto::sigv4::ROLE_HEADER;
use tristream_security::directory::ROLE_PREFIX;
use tristream_security::policy::{Fact, Shape};
use tristream_state::metadata::View;

use super::authenticate::{Principal, unconfirmed};
use super::call::denied;
use super::need::ASSUME;
use super::{Guard, Need, Part, Remote, Resource, WORK};

impl Guard {
    /// The role that a request names, or else its signer.
    #[boxed]
    pub(super) async fn assume(
        &self,
        parts: &Parts,
        (signer, remote): (Principal, Remote),
    ) -> Result<Principal, Exception> {
        let Some(name) = parts.headers.get(ROLE_HEADER) else { return Ok(signer) };
        if signer.session.is_some() {
            return Err(denied("Temporary credentials assume another role only through STS."));
        }
        let assume = || {
            let view = self.view();
            let role = self.role(&view, name.to_str().unwrap_or_default())?;
            let may = |need| self.decide(&view, (&signer, remote), &need).map_err(|it| it.message);
            may(Need::new(ASSUME, Resource::Other(role.arn.clone())))?;
            let runs_jobs = may(Need::of_cluster(WORK)).is_ok();
            let access_key = signer.access_key.clone();
            let signer = Some(Box::new(signer.clone()));
            Ok::<_, String>(Principal { access_key, signer, runs_jobs, ..role })
        };
        match assume() {
            Ok(role) => Ok(role),
            Err(_) if self.confirm().await => assume().map_err(|why| denied(&why)),
            Err(_) => Err(unconfirmed()),
        }
    }

    /// Whether the signer still has the rights with which its call took a role.
    pub(super) fn keeps_role(&self, view: &View, (role, remote): (&Principal, Remote)) -> bool {
        let Some(signer) = &role.signer else { return true };
        let may = |need| self.decide(view, (signer, remote), &need).is_ok();
        may(Need::new(ASSUME, Resource::Other(role.arn.clone())))
            && (!role.runs_jobs || may(Need::of_cluster(WORK)))
    }

    /// Why an account has no such role, or why that role does not meet all `needs`.
    pub fn denial_of_role(&self, role: (&str, &str), needs: &[Need]) -> Option<String> {
        self.denial_of_writer(role, needs, Vec::new())
    }

    /// Like `denial_of_role`, for a role that writes objects of these `shapes`.
    pub fn denial_of_writer(
        &self,
        (account, name): (&str, &str),
        needs: &[Need],
        shapes: Vec<Shape>,
    ) -> Option<String> {
        let view = self.view();
        let mut role = match self.role(&view, name) {
            Ok(role) if role.account == account => role,
            Ok(_) => return Some(format!("The role {name} does not belong to account {account}.")),
            Err(why) => return Some(why),
        };
        role.facts.set_objects(shapes);
        let remote = Remote { is_over_tls: true, ..Remote::default() };
        let denial =
            |role: &Principal, need| Some(self.decide(&view, (role, remote), need).err()?.message);
        let objects = Vec::from_iter(needs.iter().filter_map(|need| match &need.resource {
            Resource::Other(arn) if need.action == "s3:PutObject" => Some(arn.as_str()),
            _ => None,
        }));
        needs.iter().find_map(|need| match &need.resource {
            // S3 uses the key, for the objects under each prefix.
            Resource::Other(key) if need.action.starts_with("kms:") && !objects.is_empty() => {
                let mut role = role.clone();
                let region = key.split(':').nth(3).unwrap_or_default();
                role.facts.set(Fact::ViaService, Some(&format!("s3.{region}.amazonaws.com")));
                objects.iter().find_map(|arn| {
                    role.facts.set(Fact::EncryptedObject, Some(arn));
                    denial(&role, need)
                })
            }
            _ => denial(&role, need),
        })
    }

    fn role(&self, view: &View, name: &str) -> Result<Principal, String> {
        let name = format!("{ROLE_PREFIX}{name:.64}");
        let missing =
            || format!("There is no {name}. Create it with `tristream user create {name}`.");
        let user = view.security.directory.users.get(&name).ok_or_else(missing)?;
        Ok(self.stand_in(&user.account, Some(&name)))
    }

    /// Whether a worker needs this for its own purposes, so that the role's policies, as written
    /// for AWS, do not allow it.
    pub(super) fn is_part_of_job(&self, view: &View, principal: &Principal, need: &Need) -> bool {
        let Resource::Stream(stream, part) = &need.resource else { return false };
        let (owner, _) = stream.scope().unwrap_or(self.home(view));
        principal.runs_jobs
            && owner == principal.account
            && match (&*need.action, part) {
                ("tristream:UseGroup", Part::Group(group)) => is_job_group(group),
                ("kinesis:ListShards", _) => true,
                ("kinesis:GetRecords", _) => {
                    view.streams.get(stream).is_some_and(|it| it.is_of_delivery())
                }
                _ => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tristream_security::directory::Change;

    use super::*;
    use crate::access::Metadata;

    #[test]
    fn the_kms_conditions_of_the_firehose_guide_are_evaluated() {
        let text = r#"{"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
            {"Effect": "Allow", "Action": "kms:GenerateDataKey", "Resource": "*", "Condition": {
                "StringEquals": {"kms:ViaService": "s3.us-east-1.amazonaws.com"},
                "StringLike": {"kms:EncryptionContext:aws:s3:arn": "arn:aws:s3:::b/logs*"}}}]}"#;
        let mut view = View::default();
        let guard = Guard::open();
        let directory = &mut Arc::make_mut(&mut view.security).directory;
        for change in [
            Change::CreateUser {
                name: "role/r".into(),
                account: "1".into(),
                now: Default::default(),
            },
            Change::PutPolicy { name: "p".into(), text: text.into() },
            Change::Attach { user: "role/r".into(), policy: "p".into() },
        ] {
            *directory = directory.apply(&change).unwrap();
        }
        let views = tokio::sync::watch::channel(Arc::new(view)).1;
        guard.attach(Metadata { views, confirm: Box::new(|| Box::pin(async { true })) });
        for (region, prefix, is_allowed) in
            [("us-east-1", "logs/", true), ("eu-west-1", "logs/", false), ("us-east-1", "", false)]
        {
            let needs = [
                ("s3:PutObject", format!("arn:aws:s3:::b/{prefix}*")),
                ("kms:GenerateDataKey", format!("arn:aws:kms:{region}:1:key/k")),
            ];
            let needs = needs.map(|(action, arn)| Need::new(action, Resource::Other(arn)));
            assert_eq!(guard.denial_of_role(("1", "r"), &needs).is_none(), is_allowed);
        }
    }
}
