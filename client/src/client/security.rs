//! Calls that secure a cluster, and manage its users, keys and policies.

use std::time::Duration;

use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire;
use tristream_proto::wire::change_access_request::Change;
use tristream_proto::wire::issue_token_request::Purpose;
use tristream_proto::wire::security_client::SecurityClient;

use super::{Client, answer};
use crate::error::{Error, accepted};
use crate::retry::Policy;

/// Calls a method of the service, and turns the refusal in its response into an error.
macro_rules! call {
    ($client:expr, $policy:expr, $method:ident, $request:expr) => {{
        let request = &$request;
        let call = |route| async move {
            let node = SecurityClient::new(route);
            let mut node = node.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            let mut response = answer(node.$method(Clone::clone(request)).await)?;
            accepted(response.refusal.take()).map(|()| response)
        };
        $client.ask_over($policy, call).await
    }};
}

#[doc(hidden)]
impl Client {
    /// The security stage of the cluster and of each node.
    pub async fn describe_security(&self) -> Result<wire::DescribeSecurityResponse, Error> {
        call!(self, Policy::Always, describe_security, wire::DescribeSecurityRequest {})
    }

    /// Replaces the secrets of the node that responds with those in the text of a secret file. To
    /// choose the node, use a new client that has only its address. A client without TLS refuses to
    /// send them.
    pub async fn set_secrets(&self, secrets: String) -> Result<(), Error> {
        if self.access().is_none() {
            return Err(Error::Invalid("secrets are only sent over TLS".to_owned()));
        }
        call!(self, Policy::Always, set_secrets, wire::SetSecretsRequest { secrets }).map(drop)
    }

    /// Ends the trial stage of securing a cluster, in which violations are only audited. From then
    /// on the nodes refuse them. This cannot be undone.
    pub async fn enforce(&self) -> Result<(), Error> {
        call!(self, Policy::Always, enforce, wire::EnforceRequest {}).map(drop)
    }

    /// Changes a user, a key or a policy.
    pub async fn change_access(&self, change: Change) -> Result<wire::ChangeAccessResponse, Error> {
        let request = wire::ChangeAccessRequest { change: Some(change) };
        call!(self, Policy::OnlyWithoutEffect, change_access, request)
    }

    /// All users, the IDs of their keys, and all policies.
    pub async fn list_access(&self) -> Result<wire::ListAccessResponse, Error> {
        call!(self, Policy::Always, list_access, wire::ListAccessRequest {})
    }

    /// Checks whether a user's policies allow a request, without executing it.
    pub async fn check_access(
        &self,
        request: wire::CheckAccessRequest,
    ) -> Result<wire::CheckAccessResponse, Error> {
        call!(self, Policy::Always, check_access, request)
    }

    /// Issues a bearer token that is bound to this client's key. The lifetime `valid` applies only
    /// if the token's purpose is observing.
    pub async fn issue_token(
        &self,
        purpose: Purpose,
        valid: Duration,
    ) -> Result<wire::IssueTokenResponse, Error> {
        let request = wire::IssueTokenRequest { purpose: purpose.into(), seconds: valid.as_secs() };
        call!(self, Policy::Always, issue_token, request)
    }
}
