//! The grammar of a policy and its statements, and whether a statement applies to a request.

use std::collections::BTreeMap;

use tristream_proto::domain::is_account;

use super::condition::{self, Condition};
use super::json::Json;
use super::pattern::{ArnPattern, Pattern};
use super::{Facts, Kind, Request, paths};

/// The current version of the language, which introduced `${...}`.
pub(super) const VERSION: &str = "2012-10-17";
const FIRST_VERSION: &str = "2008-10-17";

const POLICY_ELEMENTS: &[&str] = &["Version", "Id", "Statement"];
const STATEMENT_ELEMENTS: &[&str] = &[
    "Sid",
    "Effect",
    "Principal",
    "NotPrincipal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];

#[derive(Clone, Debug)]
pub(super) struct Statement {
    /// For example `statement 2` or `statement 2 ("Read")`.
    pub(super) label: String,
    pub(super) denies: bool,
    /// Absent in an identity policy.
    principals: Option<Element<Principal>>,
    actions: Element<Pattern>,
    /// The actions as the policy spells them.
    pub(super) action_names: Vec<String>,
    /// Absent if the statement is about the resource that its policy is attached to.
    resources: Option<Element<ArnPattern>>,
    pub(super) conditions: Vec<Condition>,
}

/// An element such as Action, or its negation such as NotAction.
#[derive(Clone, Debug)]
struct Element<T> {
    is_negated: bool,
    values: Vec<T>,
}

#[derive(Clone, Debug)]
enum Principal {
    Everyone,
    Account(String),
    /// `name` is `user/NAME` or `role/NAME`.
    Named {
        account: String,
        name: String,
    },
    /// A service or an identity provider, which is never the caller.
    External,
}

/// Whether a statement applies, or the first part of it that does not match.
#[derive(Clone, Copy)]
pub(super) enum Match<'a> {
    Applies,
    /// It applies, but names only the principal's account.
    AppliesToAccount,
    OtherAction,
    OtherPrincipal,
    OtherResource,
    Unmet(&'a Condition),
}

type Members<'a> = BTreeMap<&'a str, &'a Json>;

pub(super) fn parse_policy(text: &str, kind: Kind) -> Result<Vec<Statement>, String> {
    let json: Json = serde_json::from_str(text.strip_prefix('\u{feff}').unwrap_or(text))
        .map_err(|error| format!("the policy is not valid JSON: {error}"))?;
    let policy = members(&json, "the policy", POLICY_ELEMENTS)?;
    let version = policy.get("Version").map_or(Ok(FIRST_VERSION), |it| it.string("Version"))?;
    if ![VERSION, FIRST_VERSION].contains(&version) {
        return Err(format!("Version must be {VERSION} or {FIRST_VERSION}, not {version:?}"));
    }
    policy.get("Id").map(|it| it.string("Id")).transpose()?;
    let statements = policy.get("Statement").ok_or("the policy has no Statement")?;
    let parse = |(index, json)| {
        let label = label(index + 1, json);
        Statement::parse(json, &label, kind, version).map_err(|cause| format!("{label}: {cause}"))
    };
    statements.items("Statement")?.iter().enumerate().map(parse).collect()
}

fn label(number: usize, statement: &Json) -> String {
    if let Json::Object(members) = statement
        && let Some((_, Json::String(sid))) = members.iter().find(|(key, _)| key == "Sid")
        && !sid.is_empty()
    {
        return format!("statement {number} ({sid:?})");
    }
    format!("statement {number}")
}

fn members<'a>(json: &'a Json, name: &str, known: &[&str]) -> Result<Members<'a>, String> {
    let members = json.object(name)?;
    match members.keys().find(|key| !known.contains(key)) {
        Some(key) => {
            Err(format!("{name} has the unknown element {key:?} (expected {})", known.join(", ")))
        }
        None => Ok(members),
    }
}

impl Statement {
    fn parse(json: &Json, label: &str, kind: Kind, version: &str) -> Result<Statement, String> {
        let members = members(json, "the statement", STATEMENT_ELEMENTS)?;
        members.get("Sid").map(|it| it.string("Sid")).transpose()?;
        let denies = match members.get("Effect").ok_or("Effect is missing")?.string("Effect")? {
            "Allow" => false,
            "Deny" => true,
            other => return Err(format!("Effect must be Allow or Deny, not {other:?}")),
        };

        let restricts = |element: &str| denies != element.starts_with("Not");
        let principals = Element::parse(&members, "Principal", |it, name| {
            principals(it, name, restricts(name))
        })?;
        let actions = Element::parse(&members, "Action", |it, name| it.each(name, action))?;
        let actions = actions.ok_or("Action or NotAction is missing")?;
        let spelled =
            Element::parse(&members, "Action", |it, name| it.each(name, |it| Ok(it.to_owned())))?;
        let action_names = spelled.map(|it| it.values).unwrap_or_default();
        let resources = Element::parse(&members, "Resource", |it, name| {
            it.each(name, |arn| ArnPattern::parse(&paths::resolve(arn, restricts(name))))
        })?;
        let conditions =
            members.get("Condition").map_or(Ok(vec![]), |it| condition::parse(it, denies))?;

        let cause = match (kind, &principals) {
            (Kind::Identity, Some(_)) => {
                "an identity policy must not have Principal or NotPrincipal"
            }
            (Kind::Identity, _) if resources.is_none() => "Resource or NotResource is missing",
            (Kind::Resource, None) => "a resource policy must have Principal or NotPrincipal",
            (_, Some(it)) if it.is_negated && !denies => "NotPrincipal requires the Effect Deny",
            _ if version != VERSION && json.contains("${") => "${ requires Version 2012-10-17",
            _ => {
                let label = label.to_owned();
                return Ok(Statement {
                    label,
                    denies,
                    principals,
                    actions,
                    action_names,
                    resources,
                    conditions,
                });
            }
        };
        Err(cause.to_owned())
    }

    pub(super) fn tests_resource_tags(&self, action: &str) -> bool {
        self.conditions.iter().any(Condition::is_on_resource_tags)
            && self.actions.covers(|it| it.matches_ignoring_case(action))
    }

    /// Whether its NotResource names `arn`.
    pub(super) fn exempts(&self, arn: &str) -> bool {
        self.resources
            .as_ref()
            .is_some_and(|all| all.is_negated && !all.covers(|it| it.matches(arn)))
    }

    /// Its first condition that cannot be evaluated.
    pub(super) fn unknown(&self, request: &Request<'_>, facts: &Facts) -> Option<&Condition> {
        self.conditions.iter().find(|it| it.is_unknown(request, facts))
    }

    pub(super) fn compare(&self, request: &Request<'_>, facts: &Facts) -> Match<'_> {
        if !self.actions.covers(|it| it.matches_ignoring_case(request.action)) {
            return Match::OtherAction;
        }

        // NotPrincipal exempts only those whom it names: an account there exempts its root, but not
        // its users.
        let applies = match &self.principals {
            None => Match::Applies,
            Some(all) if all.covers(|it| it.is_caller(request)) => Match::Applies,
            Some(all) if !all.is_negated && all.covers(|it| it.is_callers_account(request)) => {
                Match::AppliesToAccount
            }
            Some(_) => return Match::OtherPrincipal,
        };

        let arn = request.resource;
        let objects = || facts.objects(request.resource);
        let names = |it: &ArnPattern, restricts| {
            if restricts {
                it.matches(arn) || objects().any(|shape| it.overlaps(shape))
            } else {
                // A `?` matches the `*` that stands for the objects, but not their keys.
                it.matches(arn) && objects().all(|shape| it.overlaps(shape))
            }
        };
        if let Some(all) = &self.resources
            && !all.covers(|it| names(it, self.denies != all.is_negated))
        {
            return Match::OtherResource;
        }

        self.conditions
            .iter()
            .find(|it| !it.holds(request, facts, self.denies))
            .map_or(applies, Match::Unmet)
    }
}

impl<T> Element<T> {
    /// Parses the element `name` or its negation, if the statement has one of them.
    fn parse(
        members: &Members<'_>,
        name: &str,
        parse: impl Fn(&Json, &str) -> Result<Vec<T>, String>,
    ) -> Result<Option<Element<T>>, String> {
        let negation = format!("Not{name}");
        let (is_negated, values) = match (members.get(name), members.get(negation.as_str())) {
            (None, None) => return Ok(None),
            (Some(json), None) => (false, parse(json, name)?),
            (None, Some(json)) => (true, parse(json, &negation)?),
            (Some(_), Some(_)) => return Err(format!("{name} and {negation} exclude each other")),
        };
        Ok(Some(Element { is_negated, values }))
    }

    fn covers(&self, matches: impl Fn(&T) -> bool) -> bool {
        self.values.iter().any(matches) != self.is_negated
    }
}

fn action(text: &str) -> Result<Pattern, String> {
    let is_word = |word: &str| {
        !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || "-*?".contains(it))
    };
    if text == "*" || text.split_once(':').is_some_and(|it| is_word(it.0) && is_word(it.1)) {
        return Pattern::parse(text);
    }
    Err("must be * or SERVICE:ACTION".to_owned())
}

fn principals(json: &Json, name: &str, restricts: bool) -> Result<Vec<Principal>, String> {
    if json.string(name) == Ok("*") {
        return Ok(vec![Principal::Everyone]);
    }
    let mut all = Vec::new();
    if let Json::Object(_) = json {
        for (key, values) in members(json, name, &["AWS", "Service", "Federated"])? {
            let parse = |it: &str| {
                if key == "AWS" { Principal::parse(it, restricts) } else { Ok(Principal::External) }
            };
            all.extend(values.each(name, parse)?);
        }
    }
    if all.is_empty() {
        return Err(format!(r#"{name} must be "*" or an object such as {{"AWS": "ARN"}}"#));
    }
    Ok(all)
}

impl Principal {
    fn parse(text: &str, restricts: bool) -> Result<Principal, String> {
        let is_name = |name: &str| {
            let is_legal = |it: char| it.is_ascii_alphanumeric() || "+=,.@_-/".contains(it);
            matches!(name.split_once('/'), Some(("user" | "role", rest)) if !rest.is_empty())
                && name.chars().all(is_legal)
        };
        match text.split(':').collect::<Vec<_>>()[..] {
            ["*"] => Ok(Principal::Everyone),
            [account] | ["arn", _, "iam", "", account, "root"] if is_account(account) => {
                Ok(Principal::Account(account.to_owned()))
            }
            ["arn", _, "iam", "", account, name] if is_account(account) && is_name(name) => {
                let arn = paths::resolve(text, restricts);
                let name = arn.rsplit(':').next().unwrap_or(name).to_owned();
                Ok(Principal::Named { account: account.to_owned(), name })
            }
            _ => Err("must be *, an account, or the exact ARN of a root, user or role".to_owned()),
        }
    }

    fn is_caller(&self, request: &Request<'_>) -> bool {
        match self {
            Principal::Everyone => true,
            Principal::Account(_) => self.is_callers_account(request) && request.is_from_root(),
            Principal::Named { account, name } => {
                account == request.principal_account && name == request.principal_name()
            }
            Principal::External => false,
        }
    }

    fn is_callers_account(&self, request: &Request<'_>) -> bool {
        matches!(self, Principal::Account(account) if account == request.principal_account)
    }
}
