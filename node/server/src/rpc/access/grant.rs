//! An admitted call, and the permits that its checks return.
//!
//! Invariant: a service whose permissions depend on its messages holds what it serves in a
//! [`Locked`], which only a check opens. A handler without a check therefore does not compile. Must
//! not know what a handler does.

use std::ops::Deref;
use std::sync::Arc;

use futures::future::{BoxFuture, pending};
use serde_json::Value;
use tokio::sync::watch;
use tristream_proto::wire::{Refusal, refusal::Kind};
use tristream_services::access::{Call, Need};

use super::denial;
use crate::rpc::status;

/// An admitted call. It has no [`Call`] if it comes from a node, or if nothing can refuse or audit
/// it.
#[derive(Clone)]
pub(in crate::rpc) struct Grant(Option<Arc<Admitted>>);

/// A call that ends without an outcome is audited as interrupted.
struct Admitted(Call);

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.finish(|| Value::Null, Some("Interrupted"));
    }
}

/// A part of the node, once it runs.
#[derive(Clone)]
pub(in crate::rpc) struct Locked<T>(watch::Receiver<Option<T>>);

/// What a check has opened, with the permission on which that rests.
pub(in crate::rpc) struct Permit<T> {
    pub(in crate::rpc) resource: T,
    right: Option<(Arc<Admitted>, Need)>,
}

impl Grant {
    pub(super) fn new(call: Call) -> Grant {
        Grant(Some(Arc::new(Admitted(call))))
    }

    pub(in crate::rpc) fn of<T>(request: &tonic::Request<T>) -> Grant {
        request.extensions().get().cloned().unwrap_or(Grant(None))
    }

    pub(in crate::rpc) fn call(&self) -> Option<&Call> {
        self.0.as_ref().map(|admitted| &admitted.0)
    }

    /// Refuses the call unless it is allowed what it needs. Its audit line then names that
    /// resource.
    pub(in crate::rpc) async fn permit(
        &self,
        need: impl FnOnce() -> Need,
    ) -> Result<Permit<()>, Refusal> {
        let right = self.0.clone().map(|admitted| (admitted, need()));
        if let Some((admitted, need)) = &right {
            let check = Box::pin(admitted.0.permit(std::slice::from_ref(need)));
            check.await.map_err(|error| denial(&error))?;
        }
        Ok(Permit { resource: (), right })
    }

    /// Audits the outcome, unless the call already has one.
    pub(in crate::rpc) fn finish(&self, parameters: Value, refusal: Option<&Refusal>) {
        if let Some(call) = self.call() {
            call.finish(|| parameters, refusal.map(|it| it.kind().as_str_name()));
        }
    }

    /// The same for a result, which it passes on.
    pub(in crate::rpc) fn audit<T>(&self, result: Result<T, Refusal>) -> Result<T, Refusal> {
        self.finish(Value::Null, result.as_ref().err());
        result
    }
}

impl<T: Clone> Locked<T> {
    pub(in crate::rpc) fn new(part: watch::Receiver<Option<T>>) -> Locked<T> {
        Locked(part)
    }

    pub(in crate::rpc) async fn open(&self, grant: &Grant, need: Need) -> Result<T, Refusal> {
        grant.permit(|| need).await?;
        self.unchecked()
    }

    /// For the checks, which must resolve a name before they know what to ask for.
    pub(super) fn unchecked(&self) -> Result<T, Refusal> {
        let starting =
            || status::refusal(Kind::Unavailable, "the node has not joined its cluster yet");
        self.0.borrow().clone().ok_or_else(starting)
    }
}

impl<T> Permit<T> {
    pub(super) fn of<U>(self, resource: U) -> Permit<U> {
        Permit { resource, right: self.right }
    }

    /// Resolves when a call that goes on has lost its key or this permission.
    pub(in crate::rpc) fn revocation(&self) -> BoxFuture<'static, Refusal> {
        let Some((admitted, need)) = &self.right else { return Box::pin(pending()) };
        let revoked = admitted.0.revocation(vec![need.clone()]);
        // The client tries again, and then learns what it lacks.
        Box::pin(async {
            revoked.await;
            status::refusal(Kind::Unavailable, "the permissions of this call have changed")
        })
    }
}

impl<T> Deref for Permit<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.resource
    }
}
