//! Ends what a resource policy grants to a user or role that is deleted, so that a later one of its
//! name inherits nothing.
//!
//! Every node runs this when it applies the deletion, so a different result needs a new cluster
//! version. For the same reason it must not depend on which policies the evaluator accepts.

use super::json::Json;
use super::without_path;

/// The policy with `KIND/deleted/NAME`, which nobody can be named, wherever it allows this
/// principal or exempts it from a Deny. `kind` is `user` or `role`. Returns `None` if nothing
/// changes.
pub fn without_grants_to(text: &str, account: &str, (kind, name): (&str, &str)) -> Option<String> {
    // Only an escape can spell the name in another way.
    if !text.contains(name) && !text.contains("\\u") {
        return None;
    }
    let mut policy: Json =
        serde_json::from_str(text.strip_prefix('\u{feff}').unwrap_or(text)).ok()?;
    let suffix = format!(":iam::{account}:{kind}/{name}");
    let mut is_changed = false;
    for statement in policy.member_mut("Statement")?.items_mut() {
        let denies =
            matches!(statement.member_mut("Effect"), Some(Json::String(it)) if it == "Deny");
        let favored = statement.member_mut(if denies { "NotPrincipal" } else { "Principal" });
        for principal in
            favored.and_then(|it| it.member_mut("AWS")).into_iter().flat_map(Json::items_mut)
        {
            if let Json::String(arn) = principal
                && without_path(arn).ends_with(&suffix)
            {
                arn.insert_str(arn.len() - name.len(), "deleted/");
                is_changed = true;
            }
        }
    }
    is_changed.then(|| policy.text())
}
