//! Combines the statements of all policies into a decision. An explanation is a transcript of the
//! same evaluation.

use super::statement::{Match, Statement};
use super::{Decision, Error, Facts, Kind, Policy, Request};

/// How a statement compares with the request, or why a policy has no statements.
type Finding<'a> = Result<(&'a Statement, Match<'a>), &'a Error>;

impl Facts {
    /// Decides a request by the named policies of its principal and the policy of its resource.
    pub fn decide(
        &self,
        request: &Request<'_>,
        identity: &[(&str, &Policy)],
        resource: Option<&Policy>,
    ) -> Decision {
        evaluate(request, self, identity, resource, |_, _| {})
    }

    /// The explicit Deny that the consumer or group with the ARN `part` inherits from its stream.
    /// `request` has the ARN and the tags of the stream, and `resource` is the stream's policy,
    /// which may name either ARN.
    pub fn inherited_denial(
        &self,
        request: &Request<'_>,
        part: &str,
        identity: &[(&str, &Policy)],
        resource: Option<&Policy>,
    ) -> Option<Decision> {
        let denies = |policy: &Policy, resource| {
            let Ok(statements) = &policy.statements else { return true };
            let request = Request { resource, ..*request };
            let mut denials = statements.iter().filter(|it| it.denies && !it.exempts(part));
            denials.any(|it| {
                matches!(it.compare(&request, self), Match::Applies | Match::AppliesToAccount)
            })
        };
        if identity.iter().any(|(_, policy)| denies(policy, request.resource)) {
            return Some(Decision::ExplicitDeny(Kind::Identity));
        }
        let is_denied = resource.is_some_and(|it| denies(it, request.resource) || denies(it, part));
        is_denied.then_some(Decision::ExplicitDeny(Kind::Resource))
    }

    /// Explains [`Facts::decide`] to a person, a sentence each. The first sentence states the
    /// decision.
    pub fn explain(
        &self,
        request: &Request<'_>,
        identity: &[(&str, &Policy)],
        resource: Option<&Policy>,
    ) -> Vec<String> {
        let mut sentences = Vec::new();
        let decision = evaluate(request, self, identity, resource, |name, finding| {
            sentences.extend(describe(request, self, name, finding));
        });
        let Request { action, resource, .. } = request;
        let verdict = match decision {
            Decision::Allow => "allowed".to_owned(),
            Decision::ExplicitDeny(_) => "denied explicitly, which overrides any Allow".to_owned(),
            Decision::ImplicitDeny(Kind::Identity) => {
                format!("denied because no identity policy allows {action} on {resource}")
            }
            Decision::ImplicitDeny(Kind::Resource) => {
                format!("denied because no resource policy allows {action} on {resource}")
            }
        };
        sentences.insert(0, format!("The request is {verdict}."));
        if request.is_from_root() {
            sentences.push(
                "The principal is its account's root, which needs no identity policy.".into(),
            );
        }
        if request.principal_account != request.resource_account {
            let rule =
                "so both the principal's account and the resource policy must allow the request";
            sentences.push(format!("The resource belongs to another account, {rule}."));
        }
        sentences
    }
}

/// Reports each finding to `observe`, with the name of its policy if that is an identity policy.
fn evaluate(
    request: &Request<'_>,
    facts: &Facts,
    identity: &[(&str, &Policy)],
    resource: Option<&Policy>,
    mut observe: impl FnMut(Option<&str>, Finding<'_>),
) -> Decision {
    let mut of_identity = Effects { allows: request.is_from_root(), ..Effects::default() };
    for (name, policy) in identity {
        of_identity.add(policy, request, facts, |finding| observe(Some(name), finding));
    }
    let mut of_resource = Effects::default();
    if let Some(policy) = resource {
        of_resource.add(policy, request, facts, |finding| observe(None, finding));
    }
    let is_same_account = request.principal_account == request.resource_account;
    if of_identity.denies {
        Decision::ExplicitDeny(Kind::Identity)
    } else if of_resource.denies {
        Decision::ExplicitDeny(Kind::Resource)
    } else if is_same_account && (of_identity.allows || of_resource.allows) {
        Decision::Allow
    } else if !of_identity.allows {
        Decision::ImplicitDeny(Kind::Identity)
    } else if of_resource.allows || of_resource.allows_account {
        Decision::Allow
    } else {
        Decision::ImplicitDeny(Kind::Resource)
    }
}

/// The effects of the statements that apply, in the policies of one kind.
#[derive(Default)]
struct Effects {
    denies: bool,
    allows: bool,
    allows_account: bool,
}

impl Effects {
    fn add(
        &mut self,
        policy: &Policy,
        request: &Request<'_>,
        facts: &Facts,
        mut observe: impl FnMut(Finding<'_>),
    ) {
        let statements = match &policy.statements {
            Ok(statements) => statements,
            Err(error) => {
                self.denies = true;
                return observe(Err(error));
            }
        };
        for statement in statements {
            let found = statement.compare(request, facts);
            match found {
                Match::Applies | Match::AppliesToAccount if statement.denies => self.denies = true,
                Match::Applies => self.allows = true,
                Match::AppliesToAccount => self.allows_account = true,
                _ => {}
            }
            observe(Ok((statement, found)));
        }
    }
}

/// The sentence about a finding. A statement about other actions gets none.
fn describe(
    request: &Request<'_>,
    facts: &Facts,
    name: Option<&str>,
    finding: Finding<'_>,
) -> Option<String> {
    let policy = name.map_or("resource policy".to_owned(), |name| format!("policy {name}"));
    let (statement, found) = match finding {
        Ok(finding) => finding,
        Err(error) => {
            return Some(format!(
                "The {policy} denies every request because it cannot be parsed: {error}."
            ));
        }
    };

    let effect = if statement.denies { "denies" } else { "allows" };
    let Request { action, principal_arn, principal_account, resource, .. } = request;
    let outcome = match found {
        Match::OtherAction => return None,
        Match::Applies | Match::AppliesToAccount
            if let Some(unknown) = statement.unknown(request, facts) =>
        {
            format!(
                "denies the request, because its condition {} cannot be evaluated here",
                unknown.label
            )
        }
        Match::Unmet(condition) if condition.is_unknown(request, facts) => {
            format!(
                "allows {action}, but its condition {} cannot be evaluated here",
                condition.label
            )
        }
        Match::AppliesToAccount if !statement.denies => format!(
            "allows the account {principal_account}, which leaves the grant to its identity policies"
        ),
        Match::Applies | Match::AppliesToAccount => format!("{effect} the request"),
        Match::OtherPrincipal => format!("{effect} {action}, but not for {principal_arn}"),
        Match::OtherResource => format!("{effect} {action}, but not on the resource {resource}"),
        Match::Unmet(condition) => {
            format!("{effect} {action}, but its condition {} is not met", condition.label)
        }
    };

    Some(format!("In the {policy}, {} {outcome}.", statement.label))
}
