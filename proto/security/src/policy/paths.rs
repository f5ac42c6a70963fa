//! The paths in the ARNs of roles and users, such as `role/service-role/NAME`.
//!
//! Roles and users have no paths here, and a caller can invent one, so both policies and requests
//! lose theirs. Invariant: a pattern that selects by path restricts everyone who could have that
//! path, and grants nothing.

use std::borrow::Cow;

/// An ARN without the path of its role or user.
pub fn without_path(arn: &str) -> Cow<'_, str> {
    resolve(arn, false)
}

/// The same for a value in a policy. `restricts` says whether a match takes access away.
pub(super) fn resolve(text: &str, restricts: bool) -> Cow<'_, str> {
    let shortened = || {
        let (head, resource) = text.rsplit_once(':')?;
        let (kind, rest) = resource.split_once('/')?;
        let (path, name) = rest.rsplit_once('/')?;
        let is_of_iam = matches!(kind, "role" | "user")
            && matches!(head.split(':').nth(2), None | Some("iam" | "*"))
            && !head.ends_with(':');
        let is_one = !name.contains(['*', '?']) && path.rsplit('/').next() != Some("deleted");
        (is_of_iam && !name.is_empty() && !path.contains("${") && (restricts || is_one))
            .then(|| format!("{head}:{kind}/{name}"))
    };
    shortened().map_or(text.into(), Cow::Owned)
}
