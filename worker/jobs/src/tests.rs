//! Examples and seeded property tests of the parsers.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};
use tristream_proto::domain::Timestamp;

use crate::catalog::{Catalog, Name, is_bucket};
use crate::copy::{Command, Format};
use crate::delivery::Delivery;
use crate::filter::Filter;
use crate::mapping::Mapping;
use crate::prefix::{Prefix, is_key, object_name};
use crate::{Fields, Job, description};

/// 2026-03-04T05:06:07.089Z.
const TIME: Timestamp = Timestamp(1_772_600_767_089);

fn bucket() -> Value {
    json!({"BucketARN": "arn:aws:s3:::logs", "RoleARN": "arn:aws:iam::000000000000:role/path/r"})
}

fn copy(table: &str, columns: &str, options: &str) -> Result<Command, crate::Invalid> {
    let command =
        json!({"DataTableName": table, "DataTableColumns": columns, "CopyOptions": options});
    Command::new(&Fields::new(&command))
}

fn catalog(url: &str) -> Catalog {
    Catalog { urls: [("u".to_owned(), url.to_owned())].into(), ..Catalog::default() }
}

#[test]
fn prefixes_expand_as_at_aws() {
    let id = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;
    let errors = "e/!{firehose:error-output-type}/!{timestamp:yy}/";
    for (prefix, error_prefix, data, failed) in [
        ("", "", "2026/03/04/05/", "x-failed/2026/03/04/05/"),
        ("/a//", "", "a/2026/03/04/05/", "a/x-failed/2026/03/04/05/"),
        ("a/", "", "a/2026/03/04/05/", "a/x-failed/2026/03/04/05/"),
        ("y=!{timestamp:yyyy'-d='DDD'''%'}/", "e/", "y=2026-d=063'%/", "e/x-failed/2026/03/04/05/"),
        ("!{firehose:random-string}/", errors, "bcdef001122/2026/03/04/05/", "e/x-failed/26/"),
    ] {
        let (one, other) = Prefix::pair(prefix, error_prefix).unwrap();
        assert_eq!([one, other].map(|it| it.expand(TIME, id, "x-failed")), [data, failed]);
    }
    let name = "d-1-2026-03-04-05-06-07-01234567-89ab-cdef-0011-223344556677";
    assert_eq!(object_name("d", TIME, id), name);
    for prefix in
        ["../", "/../", "a//../", "a/./", "a\\", "!{timestamp:'..'}/", "!{x", "!{timestamp:T}"]
    {
        assert!(Prefix::pair(prefix, "e/").is_err(), "{prefix}");
    }
}

#[test]
fn time_fields_are_those_of_java() {
    for (zone, pattern, expected) in [
        (
            "UTC",
            "G y YY QQ QQQ LLL MMMMM w W DD F E EEEE e",
            "AD 2026 26 01 Q1 Mar M 10 1 63 4 Wed Wednesday 3",
        ),
        ("UTC", "a hh K kk ppH S SSSS A n", "AM 05 5 05  5 0 0890 18367089 89000000"),
        ("UTC", "VV z O X x xxx Z", "UTC UTC GMT Z +00 +00:00 +0000"),
        ("America/New_York", "dd h k z O OOOO X", "04 12 24 EST GMT-5 GMT-05:00 -05"),
        ("Asia/Kolkata", "HH mm O X XXX", "10 36 GMT+5:30 +0530 +05:30"),
    ] {
        let pair =
            Prefix::pair_in(zone.parse().unwrap(), &format!("!{{timestamp:{pattern}}}"), "e/");
        let prefix = pair.unwrap().0;
        assert_eq!(prefix.expand(TIME, 0, ""), expected);
    }
}

#[test]
fn settings_need_their_permissions() {
    let job = |kind: &str, mut configuration: Value, more: Value| -> Job {
        description::update(&mut configuration, more);
        let stored = json!({"arn": "arn:aws:x:r:1:y", "name": "u", "stream": "s", "created": 1,
            "updated": 1, "version": 1, "call": "", "tags": {}, "kind": kind, "source": null,
            "destination": "ExtendedS3", "encryption": null, "configuration": configuration});
        serde_json::from_value(stored).unwrap()
    };
    let delivery = |more| job("delivery", bucket(), more);
    let source = json!({"EventSourceArn": "arn:aws:kinesis:r:1:stream/s", "FunctionName": "f",
        "StartingPosition": "LATEST", "ParallelizationFactor": 1});
    let mapping = |to: &str| {
        job(
            "mapping",
            source.clone(),
            json!({"DestinationConfig": {"OnFailure": {"Destination": to}}}),
        )
    };
    let key = json!({"KMSEncryptionConfig": {"AWSKMSKeyARN": "arn:aws:kms:r:1:key/k"}});
    for (job, action) in [
        (delivery(json!({"Prefix": "a/", "CustomTimeZone": "UTC"})), "s3:PutObject"),
        (delivery(json!({"ErrorOutputPrefix": "/a/"})), "s3:PutObject"),
        (delivery(json!({"EncryptionConfiguration": key})), "kms:GenerateDataKey"),
        (mapping("arn:aws:s3:::b"), "s3:PutObject"),
        (mapping("arn:aws:sqs:r:1:q"), "sqs:SendMessage"),
        (mapping("arn:aws:sns:r:1:t"), "sns:Publish"),
    ] {
        let needed = job.plan().unwrap().permissions(&job, &Catalog::default()).pop().unwrap().0;
        assert_eq!(needed, action, "{job:?}");
    }
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    let orc = json!({"OutputFormatConfiguration": {"Serializer": {"OrcSerDe": {}}}});
    for (member, value, named) in [
        ("BucketARN", json!("arn:aws:s3:::.."), "BucketARN"),
        ("CompressionFormat", json!("ZIP"), "ZIP"),
        ("DataFormatConversionConfiguration", orc, "ORC"),
        ("DynamicPartitioningConfiguration", json!({"Enabled": true}), "dynamic partitioning"),
        ("FileExtension", json!("./../x"), "FileExtension"),
        ("BufferingHints", json!({"SizeInMBs": 129}), "BufferingHints.SizeInMBs"),
    ] {
        let mut configuration = bucket();
        configuration[member] = value;
        let error = Delivery::new(&Value::Null, "ExtendedS3", &configuration).unwrap_err();
        assert!(error.0.contains(named), "{error}");
    }
    for member in ["TumblingWindowInSeconds", "ParallelizationFactor"] {
        assert!(Mapping::new(&json!({member: 11})).unwrap_err().0.contains(member));
    }
}

#[test]
fn an_update_keeps_other_members_and_no_secret_is_stored() {
    let endpoint = json!({"Url": "http://h/", "AccessKey": "secret"});
    let created = json!({"EndpointConfiguration": endpoint, "S3Configuration": bucket()});
    let created = json!({"HttpEndpointDestinationConfiguration": created});
    let (kind, mut stored) = description::destination(&created, "Configuration").unwrap();
    let update = json!({"HttpEndpointDestinationUpdate": {"S3Update": {"Prefix": "p/"}}});
    description::update(&mut stored, description::destination(&update, "Update").unwrap().1);
    assert!(!stored.to_string().contains("secret"));
    let described = description::describe(&kind, &stored);
    let bucket = &described["HttpEndpointDestinationDescription"]["S3DestinationDescription"];
    assert_eq!([&bucket["Prefix"], &bucket["BucketARN"]], ["p/", "arn:aws:s3:::logs"]);
    assert_eq!(Delivery::new(&Value::Null, &kind, &stored).unwrap().role, "r");
}

#[test]
fn a_stored_job_is_read() {
    let stored = r#"{"arn":"arn:aws:lambda:r:1:event-source-mapping:u","name":"u","stream":"s",
        "created":1,"updated":2,"version":3,"call":"c","tags":{},"kind":"mapping","configuration":
        {"EventSourceArn":"arn:aws:kinesis:r:1:stream/s","FunctionName":"f","StartingPosition":"LATEST"}}"#;
    let job: Job = serde_json::from_str(stored).unwrap();
    assert_eq!(job.group(), "lambda.u");
    assert_eq!(job.plan().unwrap().names(), [Name::Function("f".to_owned())]);
}

#[test]
fn only_urls_below_a_listed_one_are_allowed() {
    let catalog = catalog("https://Host.example/in/");
    for url in ["https://host.example/in", "https://host.example:443/in/a?b=/../"] {
        assert_eq!(catalog.url_for(url), Some("u"), "{url}");
    }
    for url in [
        "http://host.example/in/",
        "https://host.example:444/in/",
        "https://host.example:99999/in/",
        "https://host.example.org/in/",
        "https://host.example@other.example/in/",
        "https://host.example/inside",
        "https://host.example/in/../admin",
        "https://host.example/in/%2e%2e/admin",
    ] {
        assert_eq!(catalog.url_for(url), None, "{url}");
    }
}

#[test]
fn copy_options_select_the_format_and_carry_no_sql() {
    for (options, format) in [
        ("", Format::Delimited(b'|')),
        ("delimiter '\\t' gzip;", Format::Delimited(b'\t')),
        ("FORMAT AS CSV DELIMITER AS ';'", Format::Csv(b';')),
        ("json 'auto ignorecase' TIMEFORMAT 'auto'", Format::Json { ignores_case: true }),
    ] {
        assert_eq!(copy("S.t", "a, B", options).unwrap().format, format, "{options}");
    }
    assert!(copy("t; DROP TABLE t", "", "").is_err());
    assert!(copy("t", "a) SELECT 1 --", "").is_err());
    assert!(copy("t", "", "CSV; DROP TABLE t").is_err());
}

#[test]
fn filters_match_as_at_aws() {
    let event = json!({"data": {"kind": "Order", "n": 5, "tags": ["a", "b"], "none": null}});
    for (pattern, matches) in [
        (json!({"kind": ["x", "Order"], "n": [5.0]}), true),
        (json!({"kind": ["Order"], "n": ["5"]}), false),
        (json!({"kind": [{"prefix": "Or"}], "tags": ["b"], "none": [null]}), true),
        (json!({"missing": [null]}), false),
        (json!({"missing": [{"exists": false}], "n": [{"exists": true}]}), true),
        (json!({"missing": [{"anything-but": "x"}]}), false),
        (json!({"kind": [{"anything-but": {"suffix": "der"}}]}), false),
        (json!({"n": [{"numeric": [">", 0, "<=", 5]}]}), true),
        (json!({"n": [{"numeric": [">", 0, "<", 5]}]}), false),
        (json!({"$or": [{"n": [4]}, {"kind": [{"equals-ignore-case": "ORDER"}]}]}), true),
    ] {
        let filter: Filter = json!({"data": pattern}).to_string().parse().unwrap();
        assert_eq!(filter.matches(&event), matches, "{pattern}");
    }
    for pattern in ["", "{}", r#"{"a":1}"#, r#"{"a":[]}"#, r#"{"a":[{"numeric":["<"]}]}"#] {
        assert!(pattern.parse::<Filter>().is_err(), "{pattern}");
    }
}

/// JSON whose keys and strings are often those that the parsers look for.
fn json() -> impl Strategy<Value = Value> {
    let word = "(\\$or|numeric|exists|prefix|anything-but|<|=|Enabled|Processors|Type|Lambda|a)";
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::from),
        (-2..9).prop_map(Value::from),
        word.prop_map(Value::from)
    ];
    leaf.prop_recursive(4, 24, 4, move |inner| {
        let members = prop::collection::vec((word, inner.clone()), 0..3).prop_map(Value::from_iter);
        prop_oneof![prop::collection::vec(inner, 0..4).prop_map(Value::from), members]
    })
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), cases: 1000, ..Config::default() })]

    #[test]
    fn an_accepted_prefix_stays_in_its_bucket(
        prefix in "([a./é\\\\]|!\\{timestamp:[yMd./'%]{0,5}\\}|!\\{firehose:random-string\\}|!\\{){0,5}",
        time in 0..4_000_000_000_000_u64,
        id: u128,
    ) {
        if let Ok((prefix, _)) = Prefix::pair(&prefix, "e/") {
            let time = Timestamp(time);
            let key = prefix.expand(time, id, "") + &object_name("..", time, id);
            prop_assert!(is_key(&key), "{}", key);
            prop_assert!(!key.contains("/../"), "{}", key);
            prop_assert!(!key.starts_with('/'), "{}", key);
        }
    }

    #[test]
    fn a_partition_value_stays_in_its_segment(value in "(a|1|\\.|/|\\\\|%2F|=|\n|é){1,5}") {
        let text = "t/k=!{partitionKeyFromQuery:k}/!{partitionKeyFromLambda:k}/";
        let prefix = Prefix::pair(text, "e/").unwrap().0;
        let values = [value.clone(), value.clone()];
        let key = prefix.key("d", TIME, 0, "", &values);
        prop_assert!(is_key(&key), "{}", key);
        prop_assert!(!key.contains("/."), "{}", key);
        let mut named = key.split('/').nth(1).unwrap().to_owned();
        for c in ["/", ".", "\\", "=", "\n", "%"] {
            named = named.replace(&format!("%{:02X}", c.as_bytes()[0]), c);
        }
        prop_assert_eq!(named, format!("k={value}"));
    }

    #[test]
    fn an_accepted_time_pattern_formats_every_time(letter in "[a-zA-Z]", count in 1..11_usize, time in 0..4_000_000_000_000_u64) {
        if let Ok((prefix, _)) = Prefix::pair(&format!("!{{timestamp:{}}}", letter.repeat(count)), "e/") {
            prop_assert!(is_key(&prefix.expand(Timestamp(time), 0, "")));
        }
    }

    #[test]
    fn an_accepted_bucket_is_one_directory(name in "[a./\\\\_-]{0,4}") {
        prop_assert!(!is_bucket(&name) || is_key(&name) && !name.contains('/'));
    }

    #[test]
    fn an_allowed_url_has_the_listed_origin(rest in "(/in|/|\\.\\.|@|:|h|#|\\?|%2e|\\\\){0,6}") {
        let url = format!("http://h{rest}");
        if catalog("http://h/in").url_for(&url).is_some() {
            let url: http::Uri = url.parse().unwrap();
            prop_assert_eq!(url.host(), Some("h"));
            prop_assert!(url.path().starts_with("/in"));
            prop_assert!(!url.path().contains("/../"));
        }
    }

    #[test]
    fn an_accepted_copy_command_has_plain_names(
        table in "[a.\"; ]{0,4}",
        columns in "[a,\") ]{0,4}",
        options in "(CSV|JSON|DELIMITER|NULL|'|auto| |;|é){0,6}",
    ) {
        if let Ok(command) = copy(&table, &columns, &options) {
            let names = command.table.split('.').chain(command.columns.iter().map(String::as_str));
            prop_assert!(names.into_iter().all(|name| !name.is_empty() && name.bytes().all(|b| b == b'a')));
        }
    }

    #[test]
    fn a_filter_is_the_same_as_the_or_of_itself(pattern in json(), event in json()) {
        let filter = pattern.to_string().parse::<Filter>();
        let wrapped = json!({"$or": [pattern]}).to_string().parse::<Filter>();
        prop_assert_eq!(filter.ok().map(|it| it.matches(&event)), wrapped.ok().map(|it| it.matches(&event)));
    }

    #[test]
    fn any_configuration_is_planned_or_refused(
        kind in prop::sample::select(&description::DESTINATIONS[2..]),
        member in "(ProcessingConfiguration|BufferingHints|S3Configuration|CopyCommand|RetryOptions)",
        value in json(),
    ) {
        let mut configuration = json!({"S3Configuration": bucket()});
        configuration[&member] = value;
        // It names no server.
        prop_assert!(Delivery::new(&Value::Null, kind, &configuration).is_err());
        prop_assert!(description::describe(kind, &configuration).is_object());
    }
}
