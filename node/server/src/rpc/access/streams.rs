//! Finds the stream that a native caller means by a name, and checks the caller's right to it.
//!
//! Invariants: a full name is exact. For a plain name the caller's own stream wins, and a stream
//! that the caller may neither use nor see counts as absent. A change never falls back to another
//! account or region.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tristream_operations::Handles;
use tristream_proto::domain::{MapVersion, StreamName};
use tristream_proto::wire::{Refusal, refusal::Kind};
use tristream_services::access::Need;
use tristream_state::metadata::{Stream, View};

use super::{Grant, Locked, Permit};
use crate::rpc::status;

pub(in crate::rpc) const DELETE: &str = "kinesis:DeleteStream";
pub(in crate::rpc) const DESCRIBE: &str = "kinesis:ListShards";

/// The streams of the cluster.
#[derive(Clone)]
pub(in crate::rpc) struct Streams {
    pub(in crate::rpc) handles: Locked<Arc<Handles>>,
    /// The account and region that this node is set to.
    pub(in crate::rpc) home: Arc<(String, String)>,
}

/// How recent the view must be in which a stream is found.
#[derive(Clone, Copy)]
pub(in crate::rpc) enum Age {
    Any,
    /// The node waits up to this time for a shard map of this version.
    Since(MapVersion, Duration),
    /// For a change of the stream: it has every change that was acknowledged before.
    Confirmed,
}

impl Streams {
    pub(in crate::rpc) fn home<'a>(&'a self, view: &'a View) -> (&'a str, &'a str) {
        view.home_or(&self.home.0, &self.home.1)
    }

    /// Waits briefly for a quorum to confirm this node's view. Returns whether one has.
    pub(in crate::rpc) async fn confirm(&self) -> Result<bool, Refusal> {
        Ok(self.handles.unchecked()?.router.fresh_view().await.is_confirmed)
    }

    /// The name in the metadata of a stream that the caller may create.
    pub(in crate::rpc) async fn new_name(
        &self,
        grant: &Grant,
        text: &str,
    ) -> Result<(Arc<Handles>, StreamName), Refusal> {
        let handles = self.handles.unchecked()?;
        let name = literal(&parse(text)?, account(grant), self.home(&handles.router.view()));
        grant.permit(|| Need::of_stream("kinesis:CreateStream", &name)).await?;
        Ok((handles, name))
    }

    /// The stream, or the refusal that says why there is none. Only a caller that has the right to
    /// it learns either.
    pub(in crate::rpc) async fn find(
        &self,
        grant: &Grant,
        action: &'static str,
        text: &str,
        age: Age,
    ) -> Result<Permit<(Arc<Handles>, Arc<Stream>)>, Refusal> {
        let handles = self.handles.unchecked()?;
        let name = parse(text)?;
        let account = account(grant);
        let meant = |view: &View| meant(view, &name, account, self.home(view)).cloned();

        if let Age::Since(version, wait) = age {
            let newest = |view: &View| {
                meant(view).map_or(MapVersion(view.map_version), |stream| stream.map_version())
            };
            let _ =
                timeout(wait, handles.router.watch_view().wait_for(|view| newest(view) >= version))
                    .await;
        }

        // Resolve the name. A *fallback* is a stream that a plain name finds, although it is not
        // the caller's own.
        let view = handles.router.view();
        let home = self.home(&view);
        let own = literal(&name, account, home);
        let is_fallback =
            |stream: &Stream| name.scope().is_none() && account.is_some() && stream.name != own;
        let mut found = match (age, meant(&view)) {
            (Age::Confirmed, _) => handles.router.confirmed_view().await.map(|view| meant(&view)),
            (_, Some(stream)) if !is_fallback(&stream) => Ok(Some(stream)),
            // A caller that has a shard map has chosen its stream before.
            (Age::Since(MapVersion(1..), _), Some(stream)) => Ok(Some(stream)),
            // Another node may have just created the caller's own stream.
            _ => {
                let fresh = handles.router.fresh_view().await;
                meant(&fresh.view).map_or_else(|| fresh.find(&own), |stream| Ok(Some(stream)))
            }
        };

        let is_in_another_account = name.scope().is_none() && own != name;
        let mut hint = if is_in_another_account {
            " in your account; a shared stream needs a grant, so try its full name".to_owned()
        } else {
            String::new()
        };

        // A fallback counts as absent if the caller may not see it.
        if let (Ok(Some(stream)), Some(call)) = (&found, grant.call())
            && is_fallback(stream)
        {
            let allows = |action| call.allows(&Need::of_stream(action, &stream.name));
            if !allows(action) && !allows(DESCRIBE) {
                found = Ok(None);
            }
        }

        // A change must not reach a stream of another account or region by mistake.
        if let (Age::Confirmed, Ok(Some(stream))) = (age, &found)
            && name.scope().is_none()
            && stream.name != own
        {
            let (owner, region) = stream.name.scope().unwrap_or(home);
            hint = format!(
                ", so nothing was changed; the stream of another account or region needs its full \
                 name, {owner}/{region}/{name}"
            );
            found = Ok(None);
        }

        // Check the permission before reporting that the stream is missing.
        let actual =
            found.as_ref().ok().and_then(Option::as_ref).map_or(&own, |stream| &stream.name);
        let permit = grant.permit(|| Need::of_stream(action, actual)).await?;
        let missing = || status::refusal(Kind::StreamNotFound, format!("{name}{hint}"));
        let stream = found.map_err(|error| status::of_router(&error))?.ok_or_else(missing)?;
        Ok(permit.of((handles, stream)))
    }
}

/// The name that a client must resend, because for a caller of another account the plain one could
/// come to mean its own stream.
pub(in crate::rpc) fn exact_name(grant: &Grant, name: &StreamName) -> StreamName {
    if name.scope().is_none()
        && let Some(call) = grant.call()
    {
        let view = call.guard().view();
        let (owner, region) = call.guard().home(&view);
        let is_of_another_account = account(grant).is_some_and(|account| account != owner);
        if is_of_another_account && let Some(full_name) = name.within(owner, region) {
            return full_name;
        }
    }
    name.clone()
}

/// The account of the caller's key.
fn account(grant: &Grant) -> Option<&str> {
    Some(&grant.call()?.principal()?.account)
}

fn parse(text: &str) -> Result<StreamName, Refusal> {
    text.parse().map_err(|error| status::refusal(Kind::Invalid, error))
}

/// What a name means without any fallback. In the metadata, the cluster's own account and region
/// are not part of a name.
fn literal(name: &StreamName, account: Option<&str>, home: (&str, &str)) -> StreamName {
    let scope = name.scope().unwrap_or((account.unwrap_or(home.0), home.1));
    let elsewhere = (scope != home).then(|| name.within(scope.0, scope.1));
    elsewhere.flatten().unwrap_or_else(|| name.at_home())
}

fn meant<'a>(
    view: &'a View,
    name: &StreamName,
    account: Option<&str>,
    home: (&str, &str),
) -> Option<&'a Arc<Stream>> {
    if name.scope().is_some() {
        // Earlier releases stored a name with the cluster's own account and region as it was given.
        return view.streams.get(name).or_else(|| view.stream(&literal(name, account, home)));
    }

    let Some(account) = account else { return view.stream_meant(name) };
    if let Some(stream) = view.streams.get(&literal(name, Some(account), home)) {
        return Some(stream);
    }

    // The caller's account may have a stream of this name in other regions.
    let mut own = view.streams.values().filter(|stream| {
        stream.name.plain() == name.as_str() && stream.name.scope().unwrap_or(home).0 == account
    });
    let Some(first) = own.next() else { return view.stream_meant(name) };
    let is_ambiguous = own.next().is_some();
    if is_ambiguous { None } else { Some(first) }
}
