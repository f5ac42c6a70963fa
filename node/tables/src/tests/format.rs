//! The stored format: its exact bytes, its size, and damage to it.

use super::*;

/// Has every kind of row, every field of a table and every type of value.
fn complete() -> Store {
    let definition =
        table(&["p:S", "r:N"], &[("idx", &["g:B"], "INCLUDE"), ("all", &["y:N"], "ALL")]);
    let mut store = Store::with(merge(
        definition,
        json!({
            "Tags": [{"Key": "k", "Value": "v"}], "DeletionProtectionEnabled": true,
            "SSESpecification": {"Enabled": true, "KMSMasterKeyId": "key"}, "TableClass": "STANDARD",
            "OnDemandThroughput": {"MaxReadRequestUnits": 1}, "WarmThroughput": {"ReadUnitsPerSecond": 2},
        }),
    ));
    let units = json!({"ReadCapacityUnits": 3, "WriteCapacityUnits": 4});
    let update = json!({"Update": {"IndexName": "idx", "ProvisionedThroughput": units}});
    store.ok("UpdateTable", json!({"GlobalSecondaryIndexUpdates": [update]}));
    let recovery = json!({"PointInTimeRecoveryEnabled": true});
    store.ok("UpdateContinuousBackups", json!({"PointInTimeRecoverySpecification": recovery}));
    store.ok("UpdateTimeToLive", time_to_live(true));
    store.put(json!({
        "p": "a\0", "r": -1.5, "g": {"B": "/w=="}, "t": 1_799_999_999, "x": 0,
        "v": [true, false, null, {"k": "ü"}, {"SS": ["b", "a"]}, {"NS": ["123"]}, {"BS": [""]}],
    }));
    store
}

/// If this fails, existing clusters can no longer read their tables. Do not adapt it to a change.
#[test]
fn the_stored_bytes_never_change() {
    let hex = |bytes: &Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let rows = complete().rows;
    let text: String = rows.iter().map(|(k, v)| format!("{}={}\n", hex(k), hex(v))).collect();
    assert!(text == include_str!("rows.hex"), "\n{text}");
}

#[test]
fn a_lease_is_stored_compactly() {
    let lease = json!({
        "p": "shardId-000000000012", "leaseCounter": 12345, "ownerSwitchesSinceCheckpoint": 0,
        "leaseOwner": "worker-7c9e6679-7425-40de-944b-e07fc1f90ae7", "throughputKBps": 123.456,
        "checkpoint": "4".repeat(56), "checkpointSubSequenceNumber": 0,
        "startingHashKey": "1".repeat(39), "endingHashKey": "3".repeat(39),
        "parentShardId": {"SS": ["shardId-000000000003"]},
    });
    let size = crate::value::item_size(&serde_json::from_value(item(lease.clone())).unwrap());
    let mut store = Store::simple();
    store.put(lease);
    let (key, value) = store.changes.pop_first().unwrap();
    let stored = key.len() + value.unwrap().len();
    assert!(size >= 350, "{size} bytes take {stored}");
    assert!(stored <= size + 70, "{size} bytes take {stored}");
}

#[test]
fn damaged_rows_cause_errors_and_no_panic() {
    let sound = complete();
    let key = item(json!({"p": "a\0", "r": -1.5}));
    let input = merge(
        expression("UpdateExpression", "ADD t :1, y :1"),
        json!({
            "TableName": "tab", "Key": key, "ResourceArn": ARN, "ReturnValues": "ALL_NEW",
        }),
    );
    let query = expression("KeyConditionExpression", "p = :k");
    let calls = [
        ("Scan", json!({"TableName": "tab", "IndexName": "idx"}).to_string()),
        ("Query", merge(query, json!({"TableName": "tab"})).to_string()),
        ("DescribeTable", input.to_string()),
        ("ListTagsOfResource", input.to_string()),
        ("UpdateItem", input.to_string()),
    ];

    let mut errors = 0;
    for (key, value) in &sound.rows {
        for at in 0..value.len() {
            let with = |byte: u8| [&value[..at], &[byte], &value[at + 1..]].concat();
            for damaged in [value[..at].to_vec(), with(value[at] ^ 1), with(0xff)] {
                let mut store = sound.clone();
                store.rows.insert(key.clone(), damaged.into());
                errors += usize::from(store.clone().expire(NOW, 1).is_err());
                for (operation, body) in &calls {
                    errors += usize::from(store.send(operation, body.clone()).is_err());
                }
            }
        }
    }
    assert!(errors > 1000, "{errors}");

    for nested in [[7, 1], [8, 1]] {
        let row = [&[1, b'v'][..], &nested.repeat(100_000), &[6]].concat();
        assert!(crate::layout::decode_item(&row).is_err());
    }
}
