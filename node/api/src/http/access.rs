//! Admits the requests for the node's own pages: metrics, the cluster's status, faults and the
//! console.
//!
//! Invariant: a page is served only with a [`Call`]. Must not know what a page shows.

use bytes::Bytes;
use http::header::WWW_AUTHENTICATE;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use tristream_aws::Exception;
use tristream_proto::sigv4::NATIVE_SERVICE;
use tristream_security::token::Purpose;
use tristream_services::access::{Attempt, Call, Class, Need, OBSERVE, Proof, Remote};

use super::Server;
use super::faults::error;
use super::reply::Answer;

/// The tokens that pages accept. A token for observing allows nothing else.
pub(super) const TOKENS: &[Purpose] = &[Purpose::Observe, Purpose::Session];

/// A request, as far as the server knows it before it reads the body.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    pub(super) server: &'a Server,
    pub(super) parts: &'a Parts,
    pub(super) remote: Remote,
    pub(super) request_id: &'a str,
    /// Whether it has a body.
    pub(super) has_body: bool,
}

impl<'a> Head<'a> {
    pub(super) fn attempt(self, name: &'static str, class: Class) -> Attempt<'a> {
        let Head { parts, remote, request_id, .. } = self;
        Attempt {
            parts,
            remote,
            request_id,
            service: NATIVE_SERVICE,
            name,
            class,
            is_strict: false,
        }
    }

    /// Admits a request that needs `action` on the cluster. `body` is `None` for a page that reads
    /// none.
    pub(super) async fn admit(
        self,
        attempt: Attempt<'_>,
        (body, tokens): (Option<&Bytes>, &[Purpose]),
        action: &'static str,
    ) -> Result<Call, Answer> {
        // A body that is not read cannot have been signed.
        let unread = Bytes::from_static(if self.has_body { b"an unread body" } else { b"" });
        let admit = async {
            let call = self
                .server
                .guard
                .admit(attempt, Proof::Page(body.unwrap_or(&unread), tokens))
                .await?;
            call.permit(&[Need::of_cluster(action)]).await.map(|()| call)
        };
        Box::pin(admit).await.map_err(|exception| refused(&exception))
    }

    /// Admits a request that only looks at the cluster, and audits the response of `page`.
    pub(super) async fn observe<F: Future<Output = Answer>>(
        self,
        name: &'static str,
        page: impl FnOnce(Call) -> F,
    ) -> Answer {
        let call = match self.admit(self.attempt(name, Class::Data), (None, TOKENS), OBSERVE).await
        {
            Ok(call) => call,
            Err(refused) => return refused,
        };
        let running = call.begin(|| serde_json::Value::Null);
        let response = page(call.clone()).await;
        running.finish(super::faults::error_code(&response));
        response
    }
}

/// The response of a page to a request that was not admitted.
pub(super) fn refused(exception: &Exception) -> Answer {
    let why = exception.text().unwrap_or(exception.name);
    match exception.name {
        _ if exception.status.is_server_error() => error(exception.status, why),
        "AccessDeniedException" => error(StatusCode::FORBIDDEN, why),
        _ => {
            let advice = "Sign the request, or send a bearer token from `tristream key token`.";
            let mut response = error(
                StatusCode::UNAUTHORIZED,
                &format!("{}. {advice}", why.trim_end_matches('.')),
            );
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            response
        }
    }
}
