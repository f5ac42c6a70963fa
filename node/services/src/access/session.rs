//! Issues the temporary credentials of STS, and finds the role behind them.
//!
//! Invariant: a session is valid only while its role, and the key that has assumed it, exist.

use tristream_aws::Exception;
use tristream_aws::signature::unknown_key;
use tristream_boxed::boxed;
use tristream_security::directory::User;
use tristream_security::session::Session;
use tristream_state::metadata::View;

use super::authenticate::unconfirmed;
use super::need::ASSUME;
use super::{Call, Guard, Need, Principal, Resource};

/// The ARN of a session of a role.
pub fn assumed_role_arn(role_arn: &str, session: &str) -> String {
    format!(
        "{}/{session}",
        role_arn.replacen(":iam:", ":sts:", 1).replacen(":role/", ":assumed-role/", 1)
    )
}

impl Principal {
    /// The ARN of its session, if its key is temporary. Policies see the ARN of the role.
    pub fn session_arn(&self) -> Option<String> {
        Some(assumed_role_arn(&self.arn, &self.session.as_ref()?.name))
    }
}

impl Guard {
    /// The principal of a session whose token is authentic.
    #[boxed]
    pub(super) async fn resume(
        &self,
        session: Session,
        is_final: bool,
    ) -> Result<Principal, Exception> {
        if self.parts.clock.now() >= session.expires {
            return Err(Exception::new("ExpiredTokenException")
                .with_query_code("ExpiredToken")
                .with_message("The security token included in the request is expired"));
        }
        let is_known = self.is_current() && self.role_of(&session, &self.view()).is_some();
        if is_final && !is_known && !self.confirm().await {
            return Err(unconfirmed());
        }
        let view = self.view();
        let account = &self.role_of(&session, &view).ok_or_else(unknown_key)?.account;
        let role = self.stand_in(account, Some(&session.role));
        Ok(Principal { access_key: session.id.clone(), session: Some(Box::new(session)), ..role })
    }

    pub(super) fn role_of<'a>(&self, session: &Session, view: &'a View) -> Option<&'a User> {
        let role = view.security.directory.users.get(&session.role)?;
        (role.created == session.role_created && self.has_key(&session.source, view))
            .then_some(&**role)
    }
}

impl Call {
    /// Binds a session to its role in `account` and to the caller's key. Returns its token and its
    /// secret access key.
    ///
    /// It checks the permission during a trial too, because the session would outlast the trial.
    #[boxed]
    pub async fn open_session(
        &self,
        account: &str,
        mut session: Session,
    ) -> Result<(String, String), Exception> {
        let denied = |why: String| Exception::access_denied().with_message(why);
        let guard = self.guard();
        let caller = self.principal().ok_or_else(unknown_key)?;
        let is_confirmed = guard.confirm().await;
        let view = guard.view();
        let name = &session.role;
        let need = Need::new(ASSUME, Resource::Other(guard.principal_arn(account, Some(name))));
        guard.decide(&view, (caller, self.remote), &need).map_err(|it| denied(it.message))?;
        let role = view.security.directory.users.get(name).filter(|it| it.account == account);
        let role = role.ok_or_else(|| if is_confirmed {
denied(format!(
                "Account {account} has no {name}. Create it with `tristream user create {name}`."
            ))
} else {
unconfirmed()
})?;
        session.role_created = role.created;
        session
            .source
            .clone_from(caller.session.as_ref().map_or(&caller.access_key, |it| &it.source));
        self.note("issuedAccessKeyId", session.id.as_str().into());
        Ok(session.seal(&guard.common_secret().ok_or_else(Exception::unavailable)?))
    }
}
