//! Examples of IAM's documented rules for actions, resources and conditions.

use super::*;

fn allows(request: &Request<'_>, changes: Value) -> bool {
    decision(request, &[changes], &[]) == Allow
}

#[test]
fn actions_ignore_case() {
    for (action, expected) in [
        ("KINESIS:putrecord", true),
        ("kinesis:Put*", true),
        ("kinesis:*Rec?rd", true),
        ("kinesis:Put", false),
        ("kinesis:PutRecord?", false),
        ("firehose:PutRecord", false),
    ] {
        let list = json!(["s3:GetObject", action]);
        assert_eq!(allows(&request(ANN), json!({"Action": list})), expected, "{action}");
        assert_ne!(allows(&request(ANN), json!({"Action": null, "NotAction": list})), expected);
    }
}

#[test]
fn resources_match_by_segment() {
    let consumer = &format!("{STREAM}/consumer/app:17");
    for (pattern, resource, expected) in [
        ("*", "*", true),
        ("arn:aws:kinesis:*:*:*", "*", false),
        ("arn:aws:kinesis:*", consumer, true),
        ("arn:aws:dynamodb:*", STREAM, false),
        ("arn:aws-cn:kinesis:us-*:*:stream/ord?rs", STREAM, true),
        (STREAM, &STREAM.replace(":aws:", ":aws-us-gov:"), true),
        (STREAM, consumer, false),
        ("arn:aws:kinesis:*:*:stream/Orders", STREAM, false),
        ("arn:aws:kinesis:::stream/orders", STREAM, false),
        ("arn:aws:kinesis:*:222222222222:*", STREAM, false),
        ("arn:aws:kinesis:*:*:stream/*", consumer, true),
        ("arn:aws:kinesis:*:*:stream/*/consumer/app:*", consumer, true),
        ("arn:aws:kinesis:*:*:stream/*/consumer/app", consumer, false),
        ("arn:aws:kinesis:*:*:stream/*7", consumer, false),
        ("arn:aws:kinesis:*:2:stream/a", "arn:aws:kinesis:r:1:stream/b/group/c:2:stream/a", false),
        ("arn:aws:kinesis:*:*:stream/${*}", STREAM, false),
    ] {
        let request = Request { resource, ..request(ANN) };
        assert_eq!(
            allows(&request, json!({"Resource": pattern})),
            expected,
            "{pattern} {resource}"
        );
        assert_ne!(allows(&request, json!({"Resource": null, "NotResource": pattern})), expected);
    }
}

/// Each line has the outcome, the operator, the key and the values.
fn check(request: &Request<'_>, cases: &str) {
    for case in cases.trim().lines() {
        let words: Vec<_> = case.split_whitespace().collect();
        let condition = json!({words[1]: {words[2]: words[3..]}});
        assert_eq!(allows(request, json!({"Condition": condition})), words[0] == "yes", "{case}");
    }
}

#[test]
fn operators_compare_values() {
    check(
        &request(ANN),
        "
        yes StringEquals AWS:resourcetag/ENV Test Prod
        no  StringEquals aws:ResourceTag/env prod
        no  StringEquals aws:ResourceTag/env P*
        no  StringEquals aws:RequestTag/env Prod
        yes StringEquals aws:RequestTag/team a*
        yes StringLike aws:RequestTag/team a${*}
        yes StringEqualsIgnoreCase aws:ResourceTag/env pROD
        no  StringNotEqualsIgnoreCase aws:ResourceTag/env pROD
        no  StringNotEquals aws:ResourceTag/env Test Prod
        yes StringNotEquals aws:ResourceTag/env Test Dev
        yes StringLike aws:ResourceTag/env P?o*
        yes StringNotLike aws:ResourceTag/env p*
        no  StringEqualsIfExists aws:ResourceTag/env Test
        yes StringEquals aws:PrincipalAccount 111111111111
        yes StringLike aws:PrincipalArn *:user/ann
        yes ArnEquals aws:PrincipalArn arn:aws-cn:iam::*:user/a*
        no  ArnLike aws:PrincipalArn arn:aws:iam::*:role/*
        no  ArnNotLike aws:PrincipalArn arn:aws:iam::*:user/*
        yes Bool aws:SecureTransport True
        no  Bool aws:SecureTransport false
        yes DateEquals aws:CurrentTime 2030-01-01
        yes DateEquals aws:CurrentTime 2030-01-01T00:00Z
        yes DateEquals aws:CurrentTime 2030-01-01T02:00:00+02:00
        no  DateNotEquals aws:CurrentTime 1893456000
        no  DateLessThan aws:CurrentTime 2030-01-01
        yes DateLessThan aws:CurrentTime 1893456001
        yes DateLessThanEquals aws:CurrentTime 2030-01-01
        no  DateLessThanEquals aws:CurrentTime 2029-12-31
        no  DateGreaterThan aws:CurrentTime 2030-01-01
        yes DateGreaterThan aws:CurrentTime 2029-12-31
        yes DateGreaterThanEquals aws:CurrentTime 2030-01-01
        no  DateGreaterThanEquals aws:CurrentTime 2030-01-02
        yes Null aws:ResourceTag/env false
        no  Null aws:ResourceTag/env true
    ",
    );
}

#[test]
fn addresses_match_in_both_notations() {
    for address in ["10.1.2.3", "::ffff:10.1.2.3"] {
        check(
            &Request { source_ip: address.parse().ok(), ..request(ANN) },
            "
            yes IpAddress aws:SourceIp 10.1.2.3
            yes IpAddress aws:SourceIp 192.0.2.0/24 10.9.9.9/8
            yes IpAddress aws:SourceIp ::ffff:10.1.2.0/120
            no  IpAddress aws:SourceIp 10.1.2.4 ::/0 ::ffff:10.1.3.0/120
            no  NotIpAddress aws:SourceIp 192.0.2.0/24 10.0.0.0/8
        ",
        );
    }
    check(
        &Request { source_ip: "2001:db8::1".parse().ok(), ..request(ANN) },
        "
        yes IpAddress aws:SourceIp 2001:DB8::/32
        yes NotIpAddress aws:SourceIp 0.0.0.0/0
    ",
    );
}

#[test]
fn missing_keys_follow_the_operator() {
    check(
        &Request { source_ip: None, ..request(ANN) },
        "
        no  IpAddress aws:SourceIp 0.0.0.0/0
        yes NotIpAddress aws:SourceIp 0.0.0.0/0
        no  StringLike aws:ResourceTag/x *
        yes StringNotLike aws:ResourceTag/x *
        yes StringEqualsIfExists aws:ResourceTag/x a
        yes Null aws:TagKeys true
        no  Null aws:TagKeys false
        yes ForAllValues:StringEquals aws:TagKeys a
        no  ForAnyValue:StringEquals aws:TagKeys a
        no  ForAnyValue:StringNotEquals aws:TagKeys a
        yes ForAnyValue:StringEqualsIfExists aws:TagKeys a
    ",
    );
}

#[test]
fn quantifiers_range_over_the_values_of_the_request() {
    check(
        &Request { tag_keys: &["a".into(), "b".into()], ..request(ANN) },
        "
        yes ForAllValues:StringEquals aws:TagKeys a b c
        no  ForAllValues:StringEquals aws:TagKeys a c
        yes ForAnyValue:StringEquals aws:TagKeys b c
        no  ForAnyValue:StringEquals aws:TagKeys c
        yes ForAllValues:StringNotEquals aws:TagKeys c
        no  ForAllValues:StringNotEquals aws:TagKeys a
        yes ForAnyValue:StringNotEquals aws:TagKeys a
        no  ForAnyValue:StringNotEquals aws:TagKeys a b
    ",
    );
}

#[test]
fn all_conditions_must_hold() {
    for (tls, env) in [(true, "Prod"), (true, "Test"), (false, "Prod")] {
        let keys = json!({"aws:PrincipalAccount": 111_111_111_111_u64, "aws:ResourceTag/env": env});
        let condition = json!({"Bool": {"aws:SecureTransport": tls}, "StringEquals": keys});
        assert_eq!(allows(&request(ANN), json!({"Condition": condition})), tls && env == "Prod");
    }
}

#[test]
fn tags_that_differ_in_case_neither_gain_an_allow_nor_evade_a_deny() {
    for operator in ["StringEquals", "StringNotEquals"] {
        let condition = json!({operator: {"aws:ResourceTag/owner": "ann"}});
        assert!(!allows(&request(ANN), json!({"Condition": condition})));
        let deny = json!({"Effect": "Deny", "Condition": condition});
        assert_eq!(decision(&request(ANN), &[deny], &[]), ExplicitDeny(Identity));
    }
}
