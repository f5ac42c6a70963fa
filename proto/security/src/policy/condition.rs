//! The Condition element: its keys, its operators, and IAM's rules for missing keys and sets of
//! values.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;

use chrono::DateTime;
use ipnet::IpNet;

use super::json::Json;
use super::pattern::{ArnPattern, Pattern};
use super::{Fact, Facts, Request, Shape, paths};

/// One operator applied to one key.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    /// The operator and the key, as the policy spells them.
    pub(super) label: String,
    key: Key,
    quantifier: Option<Quantifier>,
    is_negated: bool,
    if_exists: bool,
    /// A value of the request must match one of these, or none if the operator is negated.
    operands: Vec<Operand>,
}

#[derive(Clone, Debug)]
enum Key {
    SourceIp,
    SecureTransport,
    CurrentTime,
    PrincipalArn,
    PrincipalAccount,
    ResourceAccount,
    ResourceTag(Pattern),
    RequestTag(Pattern),
    TagKeys,
    Fact(Fact),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Quantifier {
    Any,
    All,
}

/// A value in the policy, and how it is compared.
#[derive(Clone, Debug)]
enum Operand {
    Text(Pattern),
    TextIgnoringCase(Pattern),
    Arn(ArnPattern),
    /// Seconds since the epoch, and the test of how the request's time compares with them.
    Date(i64, fn(Ordering) -> bool),
    Bool(bool),
    Network(IpNet),
    Null(bool),
    /// A number or binary data. No key that can be evaluated has these types.
    Unused,
}

/// A value in the request.
#[derive(Clone, Copy)]
enum Value<'a> {
    Text(&'a str),
    Date(i64),
    Bool(bool),
    Address(IpAddr),
}

type OperandParser = fn(&str) -> Result<Operand, String>;

/// Parses a Condition element. A statement applies only if all of the results hold.
pub(super) fn parse(element: &Json, denies: bool) -> Result<Vec<Condition>, String> {
    let mut conditions = Vec::new();
    for (operator, keys) in element.object("Condition")? {
        let keys = keys.object(&format!("the condition {operator:?}"))?;
        if keys.is_empty() {
            return Err(format!("the condition {operator:?} has no keys"));
        }
        for (key, values) in keys {
            conditions.push(Condition::parse(operator, key, values, denies)?);
        }
    }
    Ok(conditions)
}

impl Condition {
    fn parse(operator: &str, name: &str, values: &Json, denies: bool) -> Result<Condition, String> {
        let unknown = || format!("the condition operator {operator:?} is not supported");
        let (quantifier, rest) = match operator.split_once(':') {
            Some(("ForAnyValue", rest)) => (Some(Quantifier::Any), rest),
            Some(("ForAllValues", rest)) => (Some(Quantifier::All), rest),
            _ => (None, operator),
        };
        let base = rest.strip_suffix("IfExists").unwrap_or(rest);
        let parser = operand_parser(base)
            .filter(|_| base != "Null" || operator == base)
            .ok_or_else(unknown)?;

        let mut key = Key::parse(name)
            .ok_or_else(|| format!("the condition key {name:?} is not supported"))?;
        // Stored policies may have this key with any operator, and must remain valid.
        if name.eq_ignore_ascii_case("aws:ResourceAccount")
            && (base == "Null" || base.starts_with("String"))
        {
            key = Key::ResourceAccount;
        }

        if base != "Null" && !key.accepts(base) {
            return Err(format!("the operator {operator} does not fit the type of {name}"));
        }
        if base != "Null" && matches!(key, Key::TagKeys) && quantifier.is_none() {
            return Err(format!(
                "{name} is a set: use ForAnyValue:{operator} or ForAllValues:{operator}"
            ));
        }

        let label = format!("{operator} on {name}");
        let is_negated = base.contains("Not");
        let if_exists = base != rest;
        let operands = values.each(&label, |text| match key {
            Key::PrincipalArn => parser(&paths::resolve(text, denies != is_negated)),
            _ => parser(text),
        })?;
        Ok(Condition { label, key, quantifier, is_negated, if_exists, operands })
    }

    pub(super) fn is_on_resource_tags(&self) -> bool {
        matches!(self.key, Key::ResourceTag(_))
    }

    pub(super) fn is_never_evaluated(&self) -> bool {
        matches!(self.key, Key::Fact(Fact::Other))
    }

    pub(super) fn is_unknown(&self, request: &Request<'_>, facts: &Facts) -> bool {
        matches!(self.key, Key::Fact(fact) if facts.get(fact, request).is_err())
    }

    /// Whether the request satisfies the condition of a statement that denies or allows.
    pub(super) fn holds(&self, request: &Request<'_>, facts: &Facts, denies: bool) -> bool {
        let tagged = |tags: &BTreeMap<String, String>, name: &Pattern| {
            let tags = tags.iter().filter(|(key, _)| name.matches_ignoring_case(key));
            self.test(tags.map(|(_, value)| Value::Text(value)), denies)
        };
        let value = match &self.key {
            Key::SourceIp => request.source_ip.map(|it| Value::Address(it.to_canonical())),
            Key::SecureTransport => Some(Value::Bool(request.is_over_tls)),
            Key::CurrentTime => Some(Value::Date(request.now.seconds().cast_signed())),
            Key::PrincipalArn => Some(Value::Text(request.principal_arn)),
            Key::PrincipalAccount => Some(Value::Text(request.principal_account)),
            Key::ResourceAccount => Some(Value::Text(request.resource_account)),
            Key::Fact(fact) => match facts.get(*fact, request) {
                Ok(Some(arn))
                    if denies != self.is_negated
                        && facts.objects(arn).any(|it| self.overlaps(it)) =>
                {
                    return denies;
                }
                Ok(text) => text.map(Value::Text),
                Err(_) => return denies,
            },
            Key::ResourceTag(name) => return tagged(request.resource_tags, name),
            Key::RequestTag(name) => return tagged(request.request_tags, name),
            Key::TagKeys => {
                return self.test(request.tag_keys.iter().map(|it| Value::Text(it)), denies);
            }
        };
        self.test(value.into_iter(), denies)
    }

    fn overlaps(&self, shape: &Shape) -> bool {
        self.operands.iter().any(|operand| match operand {
            Operand::Text(it) | Operand::TextIgnoringCase(it) => it.overlaps(shape),
            Operand::Arn(it) => it.overlaps(shape),
            _ => false,
        })
    }

    fn test<'a>(&self, values: impl Iterator<Item = Value<'a>>, denies: bool) -> bool {
        let mut values = values.peekable();
        let is_missing = values.peek().is_none();
        if let [Operand::Null(_), ..] = self.operands[..] {
            return self
                .operands
                .iter()
                .any(|it| matches!(it, Operand::Null(wanted) if *wanted == is_missing));
        }
        if is_missing {
            return self.if_exists
                || self.quantifier.map_or(self.is_negated, |it| it == Quantifier::All);
        }
        let passes = |value| self.operands.iter().any(|it| it.matches(value)) != self.is_negated;
        // Tags whose keys differ only in case give one condition key several values. The stricter
        // reading applies.
        match self.quantifier.unwrap_or(if denies { Quantifier::Any } else { Quantifier::All }) {
            Quantifier::Any => values.any(passes),
            Quantifier::All => values.all(passes),
        }
    }
}

impl Key {
    fn parse(name: &str) -> Option<Key> {
        let (name, tag) = match name.split_once('/') {
            Some((_, tag)) if tag.is_empty() || tag.contains(['*', '?', '$']) => return None,
            Some((name, tag)) => (name, Some(Pattern::literal(tag).ok()?)),
            None => (name, None),
        };
        Some(match (name.to_ascii_lowercase().as_str(), tag) {
            ("aws:sourceip", None) => Key::SourceIp,
            ("aws:securetransport", None) => Key::SecureTransport,
            ("aws:currenttime", None) => Key::CurrentTime,
            ("aws:principalarn", None) => Key::PrincipalArn,
            ("aws:principalaccount", None) => Key::PrincipalAccount,
            ("aws:resourcetag", Some(tag)) => Key::ResourceTag(tag),
            ("aws:requesttag", Some(tag)) => Key::RequestTag(tag),
            ("aws:tagkeys", None) => Key::TagKeys,
            (name, tag) => {
                Key::Fact(Fact::parse(name).filter(|it| tag.is_none() || *it == Fact::Other)?)
            }
        })
    }

    fn accepts(&self, operator: &str) -> bool {
        match self {
            Key::SourceIp => operator.ends_with("IpAddress"),
            Key::SecureTransport => operator == "Bool",
            Key::CurrentTime => operator.starts_with("Date"),
            Key::Fact(Fact::Other) => true,
            Key::PrincipalArn | Key::Fact(Fact::Function | Fact::EncryptedObject)
                if operator.starts_with("Arn") =>
            {
                true
            }
            _ => operator.starts_with("String"),
        }
    }
}

impl Operand {
    fn matches(&self, value: Value<'_>) -> bool {
        match (self, value) {
            (Operand::Text(pattern), Value::Text(text)) => pattern.matches(text),
            (Operand::TextIgnoringCase(pattern), Value::Text(text)) => {
                pattern.matches_ignoring_case(text)
            }
            (Operand::Arn(pattern), Value::Text(arn)) => pattern.matches(arn),
            (Operand::Date(date, test), Value::Date(now)) => test(now.cmp(date)),
            (Operand::Bool(wanted), Value::Bool(found)) => *wanted == found,
            (Operand::Network(network), Value::Address(address)) => network.contains(&address),
            _ => false,
        }
    }
}

fn operand_parser(operator: &str) -> Option<OperandParser> {
    Some(match operator {
        "StringEquals" | "StringNotEquals" => |it| Pattern::literal(it).map(Operand::Text),
        "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => {
            |it| Pattern::literal(it).map(Operand::TextIgnoringCase)
        }
        "StringLike" | "StringNotLike" => |it| Pattern::parse(it).map(Operand::Text),
        "ArnEquals" | "ArnNotEquals" | "ArnLike" | "ArnNotLike" => {
            |it| ArnPattern::parse(it).map(Operand::Arn)
        }
        "DateEquals" | "DateNotEquals" => |it| date(it, Ordering::is_eq),
        "DateLessThan" => |it| date(it, Ordering::is_lt),
        "DateLessThanEquals" => |it| date(it, Ordering::is_le),
        "DateGreaterThan" => |it| date(it, Ordering::is_gt),
        "DateGreaterThanEquals" => |it| date(it, Ordering::is_ge),
        "IpAddress" | "NotIpAddress" => |it| {
            network(it).map(Operand::Network).ok_or("must be an IP address or a CIDR block".into())
        },
        "NumericEquals"
        | "NumericNotEquals"
        | "NumericLessThan"
        | "NumericLessThanEquals"
        | "NumericGreaterThan"
        | "NumericGreaterThanEquals" => {
            |it| it.parse::<f64>().map(|_| Operand::Unused).map_err(|_| "must be a number".into())
        }
        "BinaryEquals" => |_| Ok(Operand::Unused),
        "Bool" => |it| boolean(it).map(Operand::Bool),
        "Null" => |it| boolean(it).map(Operand::Null),
        _ => return None,
    })
}

fn boolean(text: &str) -> Result<bool, String> {
    text.to_ascii_lowercase().parse().map_err(|_| "must be true or false".to_owned())
}

/// Reads a day or a time in the W3C profile of ISO 8601, or seconds since the epoch.
fn date(text: &str, test: fn(Ordering) -> bool) -> Result<Operand, String> {
    let time = DateTime::parse_from_rfc3339(text)
        .or_else(|_| DateTime::parse_from_rfc3339(&format!("{text}T00:00:00Z")))
        .or_else(|_| DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M%#z"));
    // The lengths exclude what is more likely a year, a day without hyphens, or milliseconds.
    let epoch = if (9..=11).contains(&text.len()) { text.parse().ok() } else { None };
    let seconds = time.ok().map(|it| it.timestamp()).or(epoch);
    let seconds =
        seconds.ok_or("must be a time such as 2030-01-31T12:00:00Z, or seconds since 1970")?;
    Ok(Operand::Date(seconds, test))
}

/// Reads an address or a CIDR block. An IPv4-mapped block becomes the IPv4 block.
fn network(text: &str) -> Option<IpNet> {
    let Some((address, length)) = text.split_once('/') else {
        return Some(text.parse::<IpAddr>().ok()?.to_canonical().into());
    };
    let address: IpAddr = address.parse().ok()?;
    let length: u8 = length.parse().ok()?;
    let canonical = address.to_canonical();
    IpNet::new(canonical, if canonical == address { length } else { length.checked_sub(96)? }).ok()
}
