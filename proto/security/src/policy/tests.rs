//! Fixtures for the tests of policies, and tests of decisions, explanations and ready-made
//! policies.

mod fuzz;
mod matching;
mod properties;
mod refusals;

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::Decision::{Allow, ExplicitDeny, ImplicitDeny};
use super::Kind::{Identity, Resource};
use super::*;

const ACCOUNT: &str = "111111111111";
const OTHER_ACCOUNT: &str = "222222222222";
const ANN: &str = "arn:aws:iam::111111111111:user/ann";
const BOB: &str = "arn:aws:iam::222222222222:user/bob";
const ROOT: &str = "arn:aws:iam::111111111111:root";
const OTHER_ROOT: &str = "arn:aws:iam::222222222222:root";
const STREAM: &str = "arn:aws:kinesis:us-east-1:111111111111:stream/orders";

/// A put to `STREAM` from 10.1.2.3, half a second after 2030-01-01T00:00:00Z.
fn request(principal_arn: &str) -> Request<'_> {
    static TAGS: LazyLock<[BTreeMap<String, String>; 2]> = LazyLock::new(|| {
        let resource = [("env", "Prod"), ("owner", "ann"), ("OWNER", "bob")];
        [&resource[..], &[("team", "a*")]]
            .map(|tags| tags.iter().map(|it| (it.0.into(), it.1.into())).collect())
    });
    Request {
        principal_arn,
        principal_account: principal_arn.split(':').nth(4).unwrap(),
        action: "kinesis:PutRecord",
        resource: STREAM,
        resource_account: ACCOUNT,
        source_ip: "10.1.2.3".parse().ok(),
        is_over_tls: true,
        now: Timestamp(1_893_456_000_500),
        resource_tags: &TAGS[0],
        request_tags: &TAGS[1],
        tag_keys: &[],
    }
}

/// A statement that allows everything, with `changes`. A null removes an element.
fn statement(changes: Value) -> Value {
    let mut statement = json!({"Effect": "Allow", "Action": "*", "Resource": "*"});
    let members = statement.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    statement
}

fn document(changes: &[Value]) -> String {
    let statements: Vec<_> = changes.iter().cloned().map(statement).collect();
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

fn policy(kind: Kind, changes: &[Value]) -> Policy {
    if changes.is_empty() {
        return Policy { statements: Ok(vec![]) };
    }
    Policy::parse(&document(changes), kind).unwrap()
}

fn decision(request: &Request<'_>, identity: &[Value], resource: &[Value]) -> Decision {
    let attached = (!resource.is_empty()).then(|| policy(Resource, resource));
    Facts::default().decide(request, &[("p", &policy(Identity, identity))], attached.as_ref())
}

#[test]
fn policies_combine_within_and_across_accounts() {
    let to = |who: Value| vec![json!({"Principal": {"AWS": who}, "Resource": null})];
    let deny_to = |who: &str| vec![json!({"Effect": "Deny", "Principal": {"AWS": who}})];
    let deny_but = |who: Value| vec![json!({"Effect": "Deny", "NotPrincipal": {"AWS": who}})];
    let none = &[][..];
    let allow = &[json!({})][..];
    let deny = &[json!({}), json!({"Effect": "Deny"})][..];

    let cases = [
        (ANN, none, vec![], ImplicitDeny(Identity)),
        (ANN, allow, vec![], Allow),
        (ANN, none, to(json!(ANN)), Allow),
        (ANN, none, to(json!([BOB, ANN.replace(":aws:", ":aws-cn:")])), Allow),
        (ANN, none, to(json!("*")), Allow),
        (ANN, none, vec![json!({"Principal": "*"})], Allow),
        (ANN, none, vec![json!({"Principal": {"Service": "*"}})], ImplicitDeny(Identity)),
        (ANN, none, to(json!(ANN.replace("ann", "Ann"))), ImplicitDeny(Identity)),
        (ANN, none, to(json!(ANN.replace("user", "role"))), ImplicitDeny(Identity)),
        (ANN, none, to(json!(BOB.replace("bob", "ann"))), ImplicitDeny(Identity)),
        (ANN, none, to(json!([ACCOUNT, ROOT])), ImplicitDeny(Identity)),
        (ANN, deny, to(json!(ANN)), ExplicitDeny(Identity)),
        (ANN, allow, deny_to(ANN), ExplicitDeny(Resource)),
        (ANN, allow, deny_to(ACCOUNT), ExplicitDeny(Resource)),
        (ANN, allow, deny_to(ROOT), ExplicitDeny(Resource)),
        (ANN, allow, deny_to(OTHER_ACCOUNT), Allow),
        (ANN, allow, deny_but(json!([ANN, ROOT])), Allow),
        (ANN, allow, deny_but(json!("*")), Allow),
        (ANN, allow, deny_but(json!(ROOT)), ExplicitDeny(Resource)),
        (ANN, allow, deny_but(json!(BOB)), ExplicitDeny(Resource)),
        (BOB, allow, vec![], ImplicitDeny(Resource)),
        (BOB, none, to(json!(BOB)), ImplicitDeny(Identity)),
        (BOB, none, to(json!("*")), ImplicitDeny(Identity)),
        (BOB, allow, to(json!(BOB)), Allow),
        (BOB, allow, to(json!(OTHER_ACCOUNT)), Allow),
        (BOB, allow, to(json!(ACCOUNT)), ImplicitDeny(Resource)),
        (ROOT, none, vec![], Allow),
        (ROOT, none, deny_to("*"), ExplicitDeny(Resource)),
        (ROOT, none, deny_but(json!(ACCOUNT)), Allow),
        (OTHER_ROOT, none, vec![], ImplicitDeny(Resource)),
        (OTHER_ROOT, none, to(json!(OTHER_ACCOUNT)), Allow),
        (OTHER_ROOT, none, to(json!(BOB)), ImplicitDeny(Resource)),
        ("arn:aws:iam::111111111111:user/root", none, vec![], ImplicitDeny(Identity)),
        ("arn:aws:iam::111111111111:role/a:root", none, vec![], ImplicitDeny(Identity)),
    ];

    for (who, identity, resource, expected) in cases {
        assert_eq!(
            decision(&request(who), identity, &resource),
            expected,
            "{who} {identity:?} {resource:?}"
        );
    }
}

#[test]
fn messages_are_those_of_aws() {
    let start = format!(
        "User: {ANN} is not authorized to perform: kinesis:PutRecord on resource: {STREAM}"
    );
    for (decision, end) in [
        (
            ImplicitDeny(Identity),
            "because no identity-based policy allows the kinesis:PutRecord action",
        ),
        (
            ImplicitDeny(Resource),
            "because no resource-based policy allows the kinesis:PutRecord action",
        ),
        (ExplicitDeny(Identity), "with an explicit deny in an identity-based policy"),
        (ExplicitDeny(Resource), "with an explicit deny in a resource-based policy"),
    ] {
        assert_eq!(decision.message(&request(ANN)), Some(format!("{start} {end}")));
    }
    assert_eq!(Allow.message(&request(ANN)), None);
}

#[test]
fn an_explanation_names_near_misses() {
    let identity = policy(
        Identity,
        &[
            json!({"Action": "kinesis:GetRecords"}),
            json!({"Sid": "Logs", "Resource": "arn:aws:kinesis:*:*:stream/logs"}),
            json!({"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}),
        ],
    );
    let resource = policy(Resource, &[json!({"Principal": {"AWS": ACCOUNT}})]);
    let expected = format!(
        "The request is denied because no identity policy allows kinesis:PutRecord on {STREAM}.\n\
         In the policy p, statement 2 (\"Logs\") allows kinesis:PutRecord, but not on the resource {STREAM}.\n\
         In the policy p, statement 3 allows kinesis:PutRecord, but its condition IpAddress on aws:SourceIp is not met.\n\
         In the resource policy, statement 1 allows the account {ACCOUNT}, which leaves the grant to its identity policies."
    );
    assert_eq!(
        Facts::default().explain(&request(ANN), &[("p", &identity)], Some(&resource)).join("\n"),
        expected
    );
}

#[test]
fn an_unparsable_policy_denies_everything_and_says_why() {
    let all = policy(Identity, &[json!({})]);
    let broken = Policy::parse_or_deny("{}", Identity);
    assert_eq!(
        Facts::default().decide(&request(ANN), &[("all", &all)], Some(&broken)),
        ExplicitDeny(Resource)
    );
    let identity = [("all", &all), ("old", &broken)];
    assert_eq!(Facts::default().decide(&request(ANN), &identity, None), ExplicitDeny(Identity));
    assert_eq!(
        Facts::default().explain(&request(ANN), &identity, None),
        [
            "The request is denied explicitly, which overrides any Allow.",
            "In the policy all, statement 1 allows the request.",
            "The policy old denies every request because it cannot be parsed: the policy has no Statement.",
        ]
    );
}

fn permits(text: &str, action: &str, resource: &str) -> bool {
    let policy = Policy::parse(text, Identity).unwrap();
    Facts::default().decide(&Request { action, resource, ..request(ANN) }, &[("p", &policy)], None)
        == Allow
}

#[test]
fn ready_made_policies_allow_only_their_purpose() {
    let texts = [
        administrator(),
        observer(),
        producer(STREAM),
        consumer(STREAM, None),
        consumer(STREAM, Some("app")),
    ];
    let table = "arn:aws:dynamodb:us-east-1:111111111111:table/app";

    // Each letter stands for one of the policies above, in their order.
    for (action, resource, expected) in [
        ("tristream:Admin", "*", "A"),
        ("tristream:Observe", "*", "AO"),
        ("cloudwatch:PutMetricData", "*", "APCK"),
        ("kinesis:PutRecords", STREAM, "AP"),
        ("kinesis:PutRecords", &format!("{STREAM}2"), "A"),
        ("kinesis:ListShards", STREAM, "APCK"),
        ("kinesis:GetRecords", STREAM, "ACK"),
        ("kinesis:RegisterStreamConsumer", STREAM, "ACK"),
        ("kinesis:DeleteStream", STREAM, "A"),
        ("kinesis:SubscribeToShard", &format!("{STREAM}/consumer/app:1700000000"), "ACK"),
        ("tristream:UseGroup", &format!("{STREAM}/group/app"), "AK"),
        ("tristream:UseGroup", &format!("{STREAM}/group/other"), "A"),
        ("dynamodb:UpdateTable", table, "AK"),
        ("dynamodb:DeleteTable", table, "A"),
        ("dynamodb:Query", &format!("{table}/index/LeaseOwnerToLeaseKeyIndex"), "AK"),
        ("dynamodb:Scan", &format!("{table}-WorkerMetricStats"), "AK"),
        ("dynamodb:PutItem", &format!("{table}-CoordinatorState"), "AK"),
        ("dynamodb:PutItem", &format!("{table}-other"), "A"),
        ("dynamodb:PutItem", &table.replace("east", "west"), "A"),
    ] {
        let allowed =
            texts.iter().zip("AOPCK".chars()).filter(|it| permits(it.0, action, resource));
        assert_eq!(allowed.map(|it| it.1).collect::<String>(), expected, "{action} {resource}");
    }

    assert!(permits(&consumer("*", Some("app")), "dynamodb:Scan", table));
    assert!(permits(
        &consumer("*", Some("app")),
        "kinesis:SubscribeToShard",
        &format!("{STREAM}/consumer/a:1")
    ));
}

#[test]
fn the_name_of_an_application_stays_text() {
    for name in ["*", "???", "${x}", "a b", r#"a","*"#, "\\\n"] {
        let text = consumer(STREAM, Some(name));
        assert!(permits(&text, "tristream:UseGroup", &format!("{STREAM}/group/{name}")), "{name}");
        assert!(!permits(&text, "tristream:UseGroup", &format!("{STREAM}/group/app")), "{name}");
    }
}

#[test]
fn a_part_inherits_a_deny_unless_the_statement_exempts_it() {
    let part = &format!("{STREAM}/consumer/app:1");
    let tagged = |value| json!({"Condition": {"StringEquals": {"aws:ResourceTag/env": value}}});
    for (mut deny, expected) in [
        (json!({"Resource": STREAM}), [true, true]),
        (json!({"Resource": part}), [false, true]),
        (json!({"Resource": format!("{STREAM}2")}), [false, false]),
        (json!({"Resource": null, "NotResource": part}), [false, false]),
        (json!({"Action": "kinesis:DeleteStream"}), [false, false]),
        (tagged("Prod"), [true, true]),
        (tagged("Test"), [false, false]),
    ] {
        deny["Effect"] = "Deny".into();
        let own = policy(Identity, &[json!({}), deny.clone()]);
        deny["Principal"] = json!({"AWS": ACCOUNT});
        let attached = policy(Resource, &[deny.clone()]);
        let found = [
            Facts::default().inherited_denial(&request(ANN), part, &[("p", &own)], None),
            Facts::default().inherited_denial(&request(ANN), part, &[], Some(&attached)),
        ];
        assert_eq!(found.map(|it| it.is_some()), expected, "{deny}");
    }
}

#[test]
fn a_deleted_user_loses_its_grants_and_exemptions_but_no_deny() {
    let without = |text: &str| without_grants_to(text, ACCOUNT, ("user", "ann"));
    let namesakes = [ANN.replace("user", "role"), BOB.replace("bob", "ann"), format!("{ANN}e")];
    let text = |ann: &str| {
        document(&[
            json!({"Sid": "\"é\n", "Principal": {"AWS": [BOB, ann.replace(":aws:", ":aws-cn:")]}}),
            json!({"Principal": {"AWS": namesakes}, "Condition": {"Bool": {"aws:SecureTransport": true}}}),
            json!({"Effect": "Deny", "NotPrincipal": {"AWS": ann}}),
            json!({"Effect": "Deny", "Principal": {"AWS": ANN}}),
        ])
    };
    let before = text(ANN);
    let after = text(&ANN.replace("ann", "deleted/ann"));
    for spelling in [before.replace("ann", r"\u0061nn"), format!("\u{feff} {before}"), before] {
        assert_eq!(without(&spelling).as_ref(), Some(&after));
    }
    assert!(Policy::parse(&after, Resource).is_ok());
    assert_eq!(
        [after.as_str(), "ann", r#"{"Statement": ["ann"]}"#].map(without),
        [None, None, None]
    );
}

#[test]
fn a_condition_that_cannot_be_evaluated_never_widens_access() {
    let operators =
        "StringEquals StringNotEquals StringLikeIfExists ForAllValues:StringEquals Null";
    for (key, action) in [
        ("aws:SourceVpce", "kinesis:PutRecord"),
        ("aws:PrincipalTag/team", "kinesis:PutRecord"),
        ("aws:RequestedRegion", "kinesis:ListStreams"),
        ("dynamodb:LeadingKeys", "dynamodb:GetItem"),
        ("kms:ViaService", "kms:Decrypt"),
        ("kms:EncryptionContext:aws:s3:arn", "kms:Decrypt"),
        ("lambda:FunctionArn", "lambda:GetEventSourceMapping"),
        ("cloudwatch:namespace", "cloudwatch:PutMetricData"),
        ("sts:ExternalId", "sts:AssumeRole"),
    ] {
        let request = Request { action, resource: "*", ..request(ANN) };
        for (operator, value) in operators.split(' ').flat_map(|it| [(it, "true"), (it, "false")]) {
            let condition = json!({operator: {key: value}});
            let allow = [json!({"Condition": condition})];
            let deny = [json!({}), json!({"Effect": "Deny", "Condition": condition})];
            assert_eq!(decision(&request, &allow, &[]), ImplicitDeny(Identity), "{condition}");
            assert_eq!(decision(&request, &deny, &[]), ExplicitDeny(Identity), "{condition}");
            for statements in [&allow[..], &deny] {
                let why = Facts::default()
                    .explain(&request, &[("p", &policy(Identity, statements))], None)
                    .concat();
                assert!(why.contains("cannot be evaluated"), "{why}");
            }
        }
    }
}

#[test]
fn keys_follow_from_the_action_and_the_resource() {
    let mut facts = Facts::default();
    facts.set(Fact::Region, Some("eu-west-1"));
    for (action, operator, key, value, is_allowed) in [
        ("kinesis:GetRecords", "StringEquals", "aws:RequestedRegion", "us-east-1", true),
        ("kinesis:GetRecords", "StringEquals", "aws:RequestedRegion", "eu-west-1", false),
        ("kinesis:GetRecords", "Null", "kms:ViaService", "true", true),
        ("iam:PassRole", "StringEquals", "iam:PassedToService", "firehose.amazonaws.com", true),
        ("iam:PassRole", "StringEquals", "iam:PassedToService", "ec2.amazonaws.com", false),
    ] {
        let policy = policy(Identity, &[json!({"Condition": {operator: {key: value}}})]);
        let decision = facts.decide(&Request { action, ..request(ANN) }, &[("p", &policy)], None);
        assert_eq!(decision == Allow, is_allowed, "{key} {value}");
    }
}
