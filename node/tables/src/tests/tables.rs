//! Tables and their settings, who may use them, and what is refused by name.

use super::*;
use crate::{OPERATIONS, layout};

fn named(name: &str) -> Value {
    merge(table(&["p:S"], &[]), json!({"TableName": name}))
}

#[test]
fn a_new_table_is_active_and_has_what_the_kcl_reads() {
    let mut store = Store::simple();
    store.put(json!({"p": "k", "g": "owner"}));
    store.put(json!({"p": "wrong type", "g": 1}));
    store.ok("UpdateTable", add_index("idx", &["g:S", "p:S"], "KEYS_ONLY"));
    let none =
        json!({"ReadCapacityUnits": 0, "WriteCapacityUnits": 0, "NumberOfDecreasesToday": 0});
    let warm =
        json!({"ReadUnitsPerSecond": 12000, "WriteUnitsPerSecond": 4000, "Status": "ACTIVE"});
    let mut described = store.ok("DescribeTable", json!({"TableName": ARN}))["Table"].take();
    assert_eq!(described["TableId"].take().as_str().unwrap().len(), 36);
    let expected = json!({
        "TableName": "tab", "TableArn": ARN, "TableId": null, "TableStatus": "ACTIVE",
        "CreationDateTime": 1_800_000_000.5, "ItemCount": 2, "TableSizeBytes": 35,
        "AttributeDefinitions": definitions(["g:S", "p:S"]), "KeySchema": key_schema(&["p:S"]),
        "BillingModeSummary":
            {"BillingMode": "PAY_PER_REQUEST", "LastUpdateToPayPerRequestDateTime": 1_800_000_000.5},
        "ProvisionedThroughput": none, "WarmThroughput": warm, "DeletionProtectionEnabled": false,
        "GlobalSecondaryIndexes": [{
            "IndexName": "idx", "IndexArn": format!("{ARN}/index/idx"), "IndexStatus": "ACTIVE",
            "KeySchema": key_schema(&["g:S", "p:S"]), "Projection": {"ProjectionType": "KEYS_ONLY"},
            "ItemCount": 1, "IndexSizeBytes": 14, "ProvisionedThroughput": none,
            "WarmThroughput": warm,
        }],
    });
    assert_eq!(described, expected);
    // A value that is older than the index does not block writes to its item.
    store.ok("UpdateItem", merge(key("wrong type"), expression("UpdateExpression", "ADD n :1")));
    store.fails("CreateTable", named("tab"), "ResourceInUseException: Table already exists: tab");
}

#[test]
fn settings_are_echoed() {
    let mut store = Store::with(table(&["p:S"], &[("idx", &["g:S"], "ALL")]));
    let units = json!({"ReadCapacityUnits": 3, "WriteCapacityUnits": 4});
    store.ok("UpdateTable", json!({
        "BillingMode": "PROVISIONED", "ProvisionedThroughput": units,
        "SSESpecification": {"Enabled": true, "KMSMasterKeyId": "1"}, "TableClass": "STANDARD",
        "GlobalSecondaryIndexUpdates": [{"Update": {"IndexName": "idx", "ProvisionedThroughput": units}}],
    }));
    let change = json!({"OnDemandThroughput": {"MaxReadRequestUnits": 7}});
    let described = store.ok("UpdateTable", change)["TableDescription"].take();
    for (pointer, expected) in [
        ("/BillingModeSummary", json!({"BillingMode": "PROVISIONED"})),
        ("/ProvisionedThroughput/WriteCapacityUnits", json!(4)),
        ("/GlobalSecondaryIndexes/0/ProvisionedThroughput/ReadCapacityUnits", json!(3)),
        ("/OnDemandThroughput", json!({"MaxReadRequestUnits": 7, "MaxWriteRequestUnits": -1})),
        ("/TableClassSummary/TableClass", json!("STANDARD")),
    ] {
        assert_eq!(described.pointer(pointer), Some(&expected), "{pointer}");
    }
    assert_eq!(described.get("SSEDescription"), None, "no table is encrypted");
    for is_enabled in [true, false] {
        let recovery = json!({"PointInTimeRecoveryEnabled": is_enabled});
        let input = json!({"PointInTimeRecoverySpecification": recovery});
        let output = store.ok("UpdateContinuousBackups", input);
        assert_eq!(store.ok("DescribeContinuousBackups", json!({})), output);
        let recovery = &output["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"];
        assert_eq!(recovery["PointInTimeRecoveryStatus"], "DISABLED");
    }
    store.fails("DescribeContinuousBackups", json!({"TableName": "other"}), "TableNotFound");
    assert_eq!(store.ok("DescribeLimits", json!({}))["TableMaxReadCapacityUnits"], 40_000);
}

#[test]
fn bad_definitions_are_refused() {
    let units = |read| json!({"ReadCapacityUnits": read, "WriteCapacityUnits": 1});
    let indexes = |list: Value| json!({"GlobalSecondaryIndexes": list});
    let all = index("idx", &["p:S"], "ALL");
    let projecting =
        |projection| indexes(json!([merge(all.clone(), json!({"Projection": projection}))]));

    for (change, expected) in [
        (json!({"TableName": null}), "Value null at 'tableName'"),
        (json!({"TableName": "ab"}), "length greater than or equal to 3"),
        (json!({"TableName": "a b c"}), "regular expression pattern"),
        (json!({"TableName": "arn:aws:s3:::tab"}), "Invalid TableArn"),
        (json!({"KeySchema": null}), "Value null at 'keySchema'"),
        (json!({"KeySchema": []}), "at 'keySchema'"),
        (
            json!({"KeySchema": [{"AttributeName": "p"}]}),
            "Value null at 'keySchema.1.member.keyType'",
        ),
        (json!({"KeySchema": [{"AttributeName": "p", "KeyType": "RANGE"}]}), "not a HASH key"),
        (json!({"KeySchema": key_schema(&["p:S", "p:S"])}), "have the same name"),
        (json!({"KeySchema": key_schema(&["q:S"])}), "not defined in AttributeDefinitions"),
        (json!({"AttributeDefinitions": definitions(["p:S", "q:S"])}), "does not exactly match"),
        (json!({"AttributeDefinitions": definitions(["p:L"])}), "enum value set: [B, N, S]"),
        (json!({"BillingMode": null}), "must both be specified"),
        (json!({"ProvisionedThroughput": units(1)}), "Neither ReadCapacityUnits nor"),
        (json!({"ProvisionedThroughput": units(0)}), "greater than or equal to 1"),
        (indexes(json!([all, all])), "already exists"),
        (projecting(json!({"ProjectionType": "INCLUDE"})), "nonKeyAttributes"),
        (projecting(json!({"ProjectionType": "ALL", "NonKeyAttributes": ["x"]})), "is specified"),
        (json!({"LocalSecondaryIndexes": [all]}), "does not support local secondary indexes"),
        (json!({"StreamSpecification": {"StreamEnabled": true}}), "does not support table streams"),
        (json!({"ResourcePolicy": "{}"}), "does not support resource policies"),
    ] {
        Store::empty().invalid("CreateTable", merge(named("tab"), change), expected);
    }

    let no_stream = json!({"StreamSpecification": {"StreamEnabled": false}});
    let mut store = Store::with(merge(named("tab"), no_stream));
    let two = json!({"GlobalSecondaryIndexUpdates": [{"Create": all}, {"Delete": all}]});
    for (input, expected) in [
        (json!({}), "ValidationException: At least one of"),
        (json!({"ReplicaUpdates": [{}]}), "does not support global tables"),
        (add_index("idx", &["p:N"], "ALL"), "Cannot change the type of key p"),
        (drop_index("idx"), "ResourceNotFoundException"),
        (two, "LimitExceededException"),
    ] {
        store.fails("UpdateTable", input, expected);
    }
}

#[test]
fn a_deleted_table_leaves_no_rows_and_a_protected_one_stays() {
    let more = json!({"DeletionProtectionEnabled": true, "Tags": [{"Key": "a", "Value": ""}]});
    let mut store = Store::with(merge(table(&["p:S"], &[("idx", &["g:S"], "ALL")]), more));
    store.ok("UpdateTimeToLive", time_to_live(true));
    store.put(json!({"p": "k", "g": "k", "t": 1}));
    store.invalid("DeleteTable", json!({}), "protected against deletion");
    store.ok("UpdateTable", json!({"DeletionProtectionEnabled": false}));
    assert_eq!(store.ok("DeleteTable", json!({}))["TableDescription"]["TableStatus"], "DELETING");
    assert_eq!(store.rows.keys().collect::<Vec<_>>(), [layout::LAST_ID]);
    store.fails("DescribeTable", json!({}), "ResourceNotFoundException");
}

#[test]
fn tags_are_added_listed_and_removed() {
    let tags = |keys: std::ops::Range<u8>| -> Value {
        keys.map(|key| json!({"Key": key.to_string(), "Value": "v"})).collect()
    };
    let mut store = Store::with(merge(named("tab"), json!({"Tags": tags(0..2)})));
    store.ok("TagResource", json!({"ResourceArn": ARN, "Tags": tags(1..4)}));
    store.ok("UntagResource", json!({"ResourceArn": ARN, "TagKeys": ["0", "9"]}));
    assert_eq!(store.ok("ListTagsOfResource", json!({"ResourceArn": ARN}))["Tags"], tags(1..4));
    store.invalid("TagResource", json!({"ResourceArn": ARN, "Tags": tags(4..52)}), "at most 50");
    store.invalid("ListTagsOfResource", json!({"ResourceArn": "tab"}), "Invalid TableArn");
}

#[test]
fn accounts_and_regions_have_their_own_tables() {
    let mut store = Store::simple();
    store.put(json!({"p": "k"}));
    for name in ["tab2", "abc"] {
        store.ok("CreateTable", named(name));
    }
    let first = json!({"TableNames": ["abc", "tab"], "LastEvaluatedTableName": "tab"});
    assert_eq!(store.ok("ListTables", json!({"Limit": 2})), first);
    let rest = json!({"Limit": 1, "ExclusiveStartTableName": "tab"});
    assert_eq!(store.ok("ListTables", rest), json!({"TableNames": ["tab2"]}));
    for (account, region) in [("000000000001", "us-east-1"), ("000000000000", "us-east-")] {
        store.caller.account = account.into();
        store.caller.region = region.into();
        assert_eq!(store.ok("ListTables", json!({})), json!({"TableNames": []}));
        store.fails("Scan", json!({"TableName": ARN}), "AccessDeniedException");
        store.ok("CreateTable", named("tab"));
        assert_eq!(store.get("k"), Value::Null);
    }
    store.fails("ListAllTables", json!({}), "UnknownOperationException");
    store.caller.is_internal = true;
    let last = json!({
        "Account": "000000000001", "Region": "us-east-1", "TableName": "tab",
        "KeySchema": key_schema(&["p:S"]),
    });
    assert_eq!(store.ok("ListAllTables", json!({}))["Tables"][4], last);
}

#[test]
fn only_the_cluster_changes_its_own_tables() {
    let name = "tristream.groups";
    let mut store = Store::empty();
    let arn = ARN.replace("/tab", &format!("/{name}"));
    let one = merge(key("k"), json!({"TableName": arn, "Item": key("k")["Key"]}));
    let input = merge(
        merge(named(name), one.clone()),
        json!({
            "RequestItems": {name: [{"DeleteRequest": key("k")}]}, "TransactItems": [{"Put": one}],
            "ResourceArn": arn, "Tags": [], "TagKeys": [],
            "TimeToLiveSpecification": time_to_live(true)["TimeToLiveSpecification"],
            "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": true},
        }),
    );
    let writes = "CreateTable UpdateTable PutItem UpdateItem DeleteItem BatchWriteItem \
        TransactWriteItems TagResource UntagResource UpdateTimeToLive UpdateContinuousBackups \
        DeleteTable";
    for operation in writes.split(' ') {
        store.fails(operation, input.clone(), "AccessDeniedException");
        store.caller.is_internal = true;
        store.ok(operation, input.clone());
        store.caller.is_internal = false;
        if operation != "DeleteTable" {
            store.ok("Scan", json!({"TableName": name}));
        }
    }
}

#[test]
fn the_number_of_tables_is_limited() {
    let mut store = Store::empty();
    let add = |store: &mut Store, account: &str, count: usize| {
        let keys = (0..count).map(|n| layout::table_key(account, "us-east-1", &n.to_string()));
        store.rows.extend(keys.map(|key| (key.into(), Bytes::new())));
    };
    add(&mut store, "000000000000", 2499);
    store.ok("CreateTable", named("last"));
    store.fails("CreateTable", named("more"), "An account in one region can have at most 2500");
    store.caller.is_internal = true;
    store.ok("CreateTable", named("tristream.groups"));
    add(&mut store, "1", 2499);
    store.fails("CreateTable", named("more"), "LimitExceededException: A cluster can have at most");
}

#[test]
fn what_is_not_served_is_refused_by_name() {
    let mut store = Store::empty();
    let expected =
        "UnknownOperationException: Tristream does not support PartiQL (ExecuteStatement)";
    store.fails("ExecuteStatement", json!({}), expected);
    assert_eq!(store.fails("Unheard", json!({}), "UnknownOperation").get("message"), None);
    for operation in OPERATIONS {
        let (code, output) = store.call(operation, json!({}));
        assert!(code == "ok" || output["message"].is_string(), "{operation}");
    }
}
