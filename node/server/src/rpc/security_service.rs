//! The gRPC service that secures the cluster, and manages its users, keys and policies.
//!
//! Invariant: the audit log gets names and IDs, but no secret, token or key.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_base::net::{Caller, Transport};
use tristream_operations::securing::Securing;
use tristream_proto::wire::change_access_request::Change;
use tristream_proto::wire::refusal::Kind;
use tristream_proto::wire::security_server::Security;
use tristream_proto::wire::{self, issue_token_request};
use tristream_router::Error;
use tristream_security::token::Purpose;
use tristream_services::access::Need;

use super::access::{Grant, status_of};
use super::status;

const LOGIN_LIFE: Duration = Duration::from_secs(60);
const TOKEN_SECONDS_MAX: u64 = 3_660 * 24 * 3_600;

type Reply<T> = Result<Response<T>, Status>;

/// The service. It refuses calls until the node has joined its cluster.
pub(super) struct SecurityService {
    pub(super) securing: watch::Receiver<Option<Securing>>,
    pub(super) tls_port: Option<u16>,
}

impl SecurityService {
    fn securing(&self) -> Result<Securing, Status> {
        let securing = self.securing.borrow().clone();
        securing.ok_or_else(|| Status::unavailable("this node is not serving requests yet"))
    }
}

#[tonic::async_trait]
impl Security for SecurityService {
    async fn describe_security(
        &self,
        _: Request<wire::DescribeSecurityRequest>,
    ) -> Reply<wire::DescribeSecurityResponse> {
        Ok(Response::new(self.securing()?.describe().await))
    }

    async fn set_secrets(
        &self,
        request: Request<wire::SetSecretsRequest>,
    ) -> Reply<wire::SecurityResponse> {
        let grant = Grant::of(&request);
        let call = grant.call().ok_or_else(|| Status::internal("the call was not admitted"))?;
        if request.extensions().get::<Caller>().is_none_or(|it| it.transport == Transport::Clear) {
            return Err(status_of(&call.refuse("A secret must be sent over TLS.")));
        }
        if call.is_enforced() && !call.principal().is_some_and(|it| it.is_root()) {
            return Err(status_of(
                &call.refuse("Only the root key may change the cluster secret."),
            ));
        }
        let securing = self.securing()?;
        let set = securing.set_secrets(&request.get_ref().secrets, !call.is_enforced()).await;
        let refusal = set.err().map(refusal_of);
        grant.finish(Value::Null, refusal.as_ref());
        Ok(Response::new(wire::SecurityResponse { refusal }))
    }

    async fn enforce(
        &self,
        request: Request<wire::EnforceRequest>,
    ) -> Reply<wire::SecurityResponse> {
        let grant = verified(&request)?;
        let securing = self.securing()?;
        let refusal = securing.enforce().await.err().map(refusal_of);
        grant.finish(Value::Null, refusal.as_ref());
        Ok(Response::new(wire::SecurityResponse { refusal }))
    }

    async fn change_access(
        &self,
        request: Request<wire::ChangeAccessRequest>,
    ) -> Reply<wire::ChangeAccessResponse> {
        let grant = verified(&request)?;
        let securing = self.securing()?;
        let change = request
            .into_inner()
            .change
            .ok_or_else(|| Status::invalid_argument("no change is named"))?;
        let (action, mut parameters) = described(&change);
        // As at AWS, a policy that allows everything but IAM lets nobody change their own rights.
        if let Err(refusal) = grant.permit(|| Need::of_cluster(action)).await {
            grant.finish(parameters, Some(&refusal));
            return Ok(Response::new(wire::ChangeAccessResponse {
                refusal: Some(refusal),
                ..Default::default()
            }));
        }
        parameters["action"] = json!(action);
        let response = securing.change_access(change).await.unwrap_or_else(|error| {
            wire::ChangeAccessResponse { refusal: Some(refusal_of(error)), ..Default::default() }
        });
        if !response.access_key_id.is_empty() {
            parameters["accessKeyId"] = json!(response.access_key_id);
        }
        grant.finish(parameters, response.refusal.as_ref());
        Ok(Response::new(response))
    }

    async fn list_access(
        &self,
        request: Request<wire::ListAccessRequest>,
    ) -> Reply<wire::ListAccessResponse> {
        let grant = verified(&request)?;
        let refused = |error| wire::ListAccessResponse {
            refusal: Some(refusal_of(error)),
            ..Default::default()
        };
        let response = self.securing()?.list_access().await.unwrap_or_else(refused);
        grant.finish(Value::Null, response.refusal.as_ref());
        Ok(Response::new(response))
    }

    async fn check_access(
        &self,
        request: Request<wire::CheckAccessRequest>,
    ) -> Reply<wire::CheckAccessResponse> {
        let grant = verified(&request)?;
        let refused = |error| wire::CheckAccessResponse {
            refusal: Some(refusal_of(error)),
            ..Default::default()
        };
        let response =
            self.securing()?.check_access(request.into_inner()).await.unwrap_or_else(refused);
        grant.finish(Value::Null, response.refusal.as_ref());
        Ok(Response::new(response))
    }

    async fn issue_token(
        &self,
        request: Request<wire::IssueTokenRequest>,
    ) -> Reply<wire::IssueTokenResponse> {
        let grant = verified(&request)?;
        let asked = request.get_ref();
        let kinesis = self.securing()?.posture(wire::GetPostureRequest::default()).await.kinesis;

        let (purpose, life) = match asked.purpose() {
            issue_token_request::Purpose::Login => (Purpose::Login, LOGIN_LIFE),
            issue_token_request::Purpose::Observe => {
                (Purpose::Observe, Duration::from_secs(asked.seconds))
            }
        };

        let is_legal = (1..=TOKEN_SECONDS_MAX).contains(&life.as_secs());
        let issued = match grant.call() {
            Some(call) if is_legal => call.issue_token(purpose, life),
            _ => None,
        };
        let response = match issued {
            Some((token, expires)) => {
                let tls_port = self.tls_port.map_or(0, u32::from);
                wire::IssueTokenResponse {
                    refusal: None,
                    token,
                    expires_ms: expires.0,
                    kinesis,
                    tls_port,
                }
            }
            None => {
                let refusal = status::refusal(
                    Kind::Invalid,
                    "a token must be valid for one second to ten years, and needs a permanent key",
                );
                wire::IssueTokenResponse { refusal: Some(refusal), ..Default::default() }
            }
        };

        let parameters = json!({"purpose": format!("{purpose:?}"), "seconds": life.as_secs()});
        grant.finish(parameters, response.refusal.as_ref());
        Ok(Response::new(response))
    }
}

/// Refuses a call that was admitted while the node had no secret, even if it has one by now.
fn verified<T>(request: &Request<T>) -> Result<Grant, Status> {
    let grant = Grant::of(request);
    match grant.call().and_then(|call| call.principal()) {
        Some(_) => Ok(grant),
        None => Err(Status::permission_denied(
            "the cluster is open, and has no users or keys: run `tristream secure --trial` first",
        )),
    }
}

/// The IAM action of a change, and its parameters.
fn described(change: &Change) -> (&'static str, Value) {
    let both = |it: &wire::Attachment| json!({"userName": it.user, "policyName": it.policy});
    match change {
        Change::CreateUser(it) => {
            ("iam:CreateUser", json!({"userName": it.name, "account": it.account}))
        }
        Change::DeleteUser(name) => ("iam:DeleteUser", json!({"userName": name})),
        Change::CreateKey(user) => ("iam:CreateAccessKey", json!({"userName": user})),
        // A longer text may be a secret in the wrong place.
        Change::RevokeKey(id) => {
            ("iam:DeleteAccessKey", json!({"accessKeyId": (id.len() <= 32).then_some(id)}))
        }
        // An exception may be a secret in the wrong place too.
        Change::ResumeKeys(it) => {
            ("iam:UpdateAccessKey", json!({"exceptionCount": it.exceptions.len()}))
        }
        Change::PutPolicy(it) => ("iam:CreatePolicy", json!({"policyName": it.name})),
        Change::DeletePolicy(name) => ("iam:DeletePolicy", json!({"policyName": name})),
        Change::Attach(it) => ("iam:AttachUserPolicy", both(it)),
        Change::Detach(it) => ("iam:DetachUserPolicy", both(it)),
    }
}

/// The client adds the kind to the message.
fn refusal_of(error: Error) -> wire::Refusal {
    match error {
        Error::Invalid(why) => status::refusal(Kind::Invalid, why),
        Error::Unknown(why) => status::refusal(Kind::Unknown, why),
        Error::Unavailable(why) => status::refusal(Kind::Unavailable, why),
        error => status::of_router(&error),
    }
}
