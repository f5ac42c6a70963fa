//! What the parser accepts and refuses, and the causes that it names.

use super::*;

fn refusal(text: &str, kind: Kind) -> String {
    Policy::parse(text, kind).expect_err(text).to_string()
}

#[test]
fn optional_parts_and_a_byte_order_mark_are_accepted() {
    let single = statement(json!({"Sid": "", "Condition": {}}));
    Policy::parse(&format!("\u{feff}{}", json!({"Id": "a", "Statement": single})), Identity)
        .unwrap();
}

/// Each line has a text and the cause of its refusal.
fn cases(table: &str) -> impl Iterator<Item = (&str, &str)> {
    table.trim().lines().map(|line| line.trim().split_once(" => ").unwrap())
}

#[test]
fn malformed_documents_are_refused() {
    let table = r#"
        {} x => not valid JSON
        [] => the policy must be an object
        {"Statement": null} => not valid JSON
        {"Statement": []} => Statement must not be an empty list
        {"Statement": [[$]]} => statement 1: the statement must be an object
        {"Statements": $} => unknown element "Statements"
        {"Statement": $, "Statement": $} => the key "Statement" twice
        {"Statement": $, "Version": "2012-10-18"} => Version must be
        {"Statement": $, "Id": 1} => Id must be a string
        {"Statement": [$, {"Effect": "Deny", "\u0045ffect": "Allow"}]} => statement 2: the statement has the key "Effect" twice
        {"Statement": {"Effect": "Deny", "Action": "*", "Condition": {"Bool": {}, "Bool": {}}}} => the key "Bool" twice
        {"Statement": {"Effect": "Deny", "Action": "*", "Resource": "arn:\u0024{?}*"}} => requires Version 2012-10-17
    "#;
    for (text, cause) in cases(table) {
        let error = refusal(&text.replace('$', &statement(json!({})).to_string()), Identity);
        assert!(error.contains(cause), "{text}: {error}");
    }
    assert!(refusal(&"[".repeat(20_000), Identity).contains("not valid JSON"));
}

fn check(kind: Kind, changes: &str, cause: &str) {
    let changes = serde_json::from_str(&format!(r#"{{"Sid": "S", {changes}}}"#)).unwrap();
    let error = refusal(&document(&[changes]), kind);
    assert!(error.starts_with("statement 1 (\"S\"): "), "{cause}: {error}");
    assert!(error.contains(cause), "{cause}: {error}");
}

#[test]
fn malformed_statements_are_refused() {
    let identity = r#"
        "Conditions": {} => unknown element "Conditions"
        "Effect": "allow" => Effect must be Allow or Deny
        "Effect": null => Effect is missing
        "Action": null => Action or NotAction is missing
        "Action": [] => Action must not be an empty list
        "Action": [["*"]] => a list of strings
        "Action": "PutRecord" => SERVICE:ACTION
        "Action": "kinesis:PutRecord " => SERVICE:ACTION
        "NotAction": "*" => Action and NotAction exclude each other
        "Resource": null => Resource or NotResource is missing
        "Resource": "orders" => must be * or arn:
        "Resource": "arn:aws:kinesis:*:stream/*" => must be * or arn:
        "Resource": "arn:aws:kinesis" => must be * or arn:
        "Resource": "arn:aws:kinesis:*:*:stream/${aws:username}" => policy variable
        "Principal": "*" => an identity policy must not have Principal
    "#;
    cases(identity).for_each(|(changes, cause)| check(Identity, changes, cause));
    let resource = r#"
        "Effect": "Deny" => a resource policy must have Principal
        "NotPrincipal": "*" => NotPrincipal requires the Effect Deny
        "Principal": {} => Principal must be "*" or an object
        "Principal": "111111111111" => Principal must be "*" or an object
        "Principal": {"aws": "*"} => unknown element "aws"
        "Principal": {"AWS": []} => empty list
        "Principal": {"AWS": "111"} => exact ARN
        "Principal": {"AWS": "arn:aws:iam::111111111111:user/*"} => exact ARN
        "Principal": {"AWS": "arn:aws:iam::111111111111:group/a"} => exact ARN
    "#;
    cases(resource).for_each(|(changes, cause)| check(Resource, changes, cause));
}

#[test]
fn malformed_conditions_are_refused() {
    let table = r#"
        "Bool": {} => has no keys
        "stringEquals": {"aws:PrincipalArn": "a"} => operator "stringEquals" is not supported
        "NumericEquals": {"aws:CurrentTime": "1"} => operator NumericEquals does not fit the type of aws:CurrentTime
        "NullIfExists": {"aws:TagKeys": true} => operator "NullIfExists" is not supported
        "ForAll:StringLike": {"aws:TagKeys": "a"} => operator "ForAll:StringLike" is not supported
        "Null": {"aws:SourceVcp": true} => key "aws:SourceVcp" is not supported
        "Null": {"aws:ResourceTag/": true} => is not supported
        "Null": {"aws:ResourceTag/*": true} => is not supported
        "StringEquals": {"aws:SourceIp": "10.0.0.1"} => does not fit
        "ArnLike": {"aws:PrincipalAccount": "*"} => does not fit
        "StringEquals": {"aws:TagKeys": "a"} => use ForAnyValue:StringEquals
        "StringEquals": {"aws:RequestTag/a": []} => empty list
        "StringEquals": {"aws:RequestTag/a": "${aws:username}"} => policy variable
        "IpAddress": {"aws:SourceIp": "10.0.0.0/33"} => CIDR
        "IpAddress": {"aws:SourceIp": "::ffff:10.0.0.0/8"} => CIDR
        "DateLessThan": {"aws:CurrentTime": "2030-02-30"} => must be a time
        "DateLessThan": {"aws:CurrentTime": "20300101"} => must be a time
        "DateLessThan": {"aws:CurrentTime": 1893456000000} => must be a time
        "Bool": {"aws:SecureTransport": "yes"} => true or false
    "#;
    for (condition, cause) in cases(table) {
        check(Identity, &format!(r#""Condition": {{{condition}}}"#), cause);
    }
}
