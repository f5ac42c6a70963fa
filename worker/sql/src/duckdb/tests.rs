//! Runs queries in a real DuckDB, which is `$TRISTREAM_DUCKDB` or on `PATH`.

use serde_json::{Value, json};
use tristream_proto::domain::{
    HashKeyRange, PartitionKey, SequenceNumber, ShardId, StoredRecord, Timestamp,
};

use super::*;
use crate::column::Column;
use crate::columns::Columns;
use crate::source::Sink;
use crate::spool::WrongShard;

async fn duckdb() -> DuckDb {
    let path = std::env::var_os("TRISTREAM_DUCKDB").unwrap_or("duckdb".into());
    DuckDb::find(Path::new(&path)).await.unwrap()
}

fn spool(query: &str, known: &[Column], records: &[impl AsRef<[u8]>]) -> Spool {
    let record = |(data, counter): (&[u8], u64)| StoredRecord {
        sequence_number: SequenceNumber {
            counter,
            ..SequenceNumber::start_of(ShardId::from(0), 1)
        },
        arrival: Timestamp(1_795_255_200_123),
        partition_key: PartitionKey::new("k\"").unwrap(),
        data: data.to_vec().into(),
    };
    let records: Vec<_> = records.iter().map(AsRef::as_ref).zip(1..).map(record).collect();
    let mut spool = Spool::new(Columns::new(query, known), WrongShard::Skip).unwrap();
    spool.take(&records, HashKeyRange::uniform(1)[0]).unwrap();
    spool
}

async fn rows(duckdb: &DuckDb, spool: &mut Spool, query: &str) -> Value {
    duckdb.check(spool, query, true).await.unwrap();
    let rows = duckdb.rows(spool, query, true).await.unwrap();
    rows.map(|row| serde_json::from_str::<Value>(&row.unwrap()).unwrap()).collect()
}

#[tokio::test]
#[ignore = "needs DuckDB: .ci/run pipeline"]
async fn odd_records_neither_fail_nor_vanish() {
    let duckdb = duckdb().await;
    let records: [&[u8]; 10] = [
        b"{\"n\":\r\n1}",
        b"\xef\xbb\xbf{\"n\":2.5,\"n\":2.5}",
        br#"{"n":4,"":"\u0000"}"#,
        br#"{"n":"oops"}"#,
        br#"{"n":[1]}"#,
        br#"{"n":"\ud800"}"#,
        br#"{"n":"#,
        b"[1]",
        b"",
        b"\xff\x00",
    ];
    let query = "SELECT sum(n) AS n, count(*) AS all, list(coalesce(_data, _data_base64)) AS rest \
                 FROM records; ";
    let mut spool = spool(query, &[Column::declared("n DOUBLE").unwrap()], &records);
    let mut rest = vec![Value::Null, Value::Null];
    rest.extend(records[2..9].iter().map(|it| Value::from(str::from_utf8(it).unwrap())));
    rest.push("/wA=".into());
    assert_eq!(
        rows(&duckdb, &mut spool, query).await,
        json!([{"n": 7.5, "all": 10, "rest": rest}])
    );
    assert_eq!(spool.notices().len(), 3);
}

#[tokio::test]
#[ignore = "needs DuckDB: .ci/run pipeline"]
async fn only_a_query_that_names_a_mixed_column_fails() {
    let duckdb = duckdb().await;
    let records =
        [r#"{"count":1,"o":{"count":\r\n2}}"#.replace(r"\r\n", "\r\n"), r#"{"count":"1"}"#.into()];
    for query in [
        "SELECT max(count) FROM records",
        "SELECT r.COUNT FROM records r",
        r#"SELECT * FROM records WHERE "count" > 0"#,
        "SELECT 1 FROM records JOIN (SELECT 1 AS count) USING (count)",
        "PIVOT records ON count",
        "SELECT max(COLUMNS('^c')) FROM records",
    ] {
        let error = duckdb.check(&mut spool(query, &[], &records), query, true).await.unwrap_err();
        assert!(error.to_string().contains("--column 'count DOUBLE'"), "{query}: {error}");
    }
    for (query, expected) in [
        ("SELECT count(*) AS count FROM records", json!([{"count": 2}])),
        ("SELECT count(*) AS count FROM records ORDER BY count", json!([{"count": 2}])),
        ("SELECT max(count) AS m FROM (SELECT 7 AS count FROM records)", json!([{"m": 7}])),
        (
            "SELECT max(o.count::INT) AS v, 'count' AS w FROM records",
            json!([{"v": 2, "w": "count"}]),
        ),
        ("SELECT COLUMNS('^c') FROM records", json!([{"count": "1"}, {"count": 1}])),
    ] {
        assert_eq!(rows(&duckdb, &mut spool(query, &[], &records), query).await, expected);
    }
}

#[tokio::test]
#[ignore = "needs DuckDB: .ci/run pipeline"]
async fn the_records_that_a_query_would_miss_are_counted() {
    let duckdb = duckdb().await;
    let known = ["n BIGINT", "flag BOOLEAN"].map(|text| Column::declared(text).unwrap());
    let good = r#"{"n":1,"flag":true,"other":1}"#;
    let misfits = [good, r#"{"n":"x","flag":true}"#, r#"{"n":0.5,"flag":"perhaps"}"#];
    let broken = [good, r#"{"n":1000,"unused":NaN}"#, "[1]", "text"];

    for (records, query, expected) in [
        (&misfits[..], "SELECT sum(n) FROM records", 2),
        (&misfits, "SELECT count(*) FROM records WHERE flag", 1),
        (&misfits, "SELECT sum(n) FROM records WHERE flag", 2),
        (&misfits, "SELECT sum(other) AS n FROM records ORDER BY n", 0),
        (&misfits, "SELECT n, _data FROM records", 0),
        (&broken, "SELECT sum(other) FROM records", 3),
        (&broken, "SELECT 1; SELECT sum(other) FROM records", 3),
        (&broken, "SELECT count(*) AS other FROM records ORDER BY other", 0),
        (&broken, "SELECT * FROM records", 0),
        (&[good], "SELECT sum(n) FROM records WHERE flag", 0),
    ] {
        let omissions = duckdb.check(&mut spool(query, &known, records), query, false).await;
        assert_eq!(omissions.unwrap().map_or(0, |it| it.count), expected, "{query}");
    }
}

#[tokio::test]
#[ignore = "needs DuckDB: .ci/run pipeline"]
async fn fields_of_any_name_are_columns() {
    let duckdb = duckdb().await;
    let records = [
        r#"{"_shard":1,"id":18446744073709551615,"a/b~'\";*":true,"0":"x","o":{"p":[5]}}"#,
        r#"{"ID":2,"fields":"f","data":"d","key":null,"arrival":3}"#,
    ];
    let query = "SELECT * EXCLUDE (_sequence_number, _data_base64), o.p[0]::INT AS p FROM records";
    let mut spool = spool(query, &[], &records);
    let mut rows = rows(&duckdb, &mut spool, query).await.as_array().unwrap().clone();
    rows.iter_mut().for_each(|row| row.as_object_mut().unwrap().retain(|_, it| !it.is_null()));
    let with_metadata = |mut row: Value| {
        row["_arrival"] = "2026-11-21 10:00:00.123".into();
        row["_partition_key"] = "k\"".into();
        row["_shard"] = "shardId-000000000000".into();
        row["_subsequence_number"] = 0.into();
        row
    };
    let first = json!({"_shard_1": 1, "id": u64::MAX, "a/b~'\";*": true, "0": "x", "o": {"p": [5]}, "p": 5});
    let second = json!({"ID_1": 2, "fields": "f", "data": "d", "arrival": 3});
    assert_eq!(rows, [first, second].map(with_metadata));
}

#[tokio::test]
#[ignore = "needs DuckDB: .ci/run pipeline"]
async fn remembered_and_declared_columns_exist_in_every_window() {
    let duckdb = duckdb().await;
    let query = "SELECT sum(amount) AS a, max(code) AS c, count(_data) AS d FROM records -- sums";
    let mut first = spool(query, &[], &[r#"{"amount":1,"unused":1}"#]);
    first.finish().unwrap();
    let error = duckdb.rows(&mut first, query, true).await.err().unwrap().to_string();
    assert!(error.contains("\"code\""), "{error}");
    assert!(error.contains("--column"), "{error}");
    let mut known = first.columns.mentioned();
    assert_eq!(known.len(), 1);
    known.push(Column::declared("code DECIMAL(4, 1)").unwrap());
    for (record, expected) in [
        ("{}", json!({"a": null, "c": null, "d": 0})),
        (r#"{"amount":null}"#, json!({"a": null, "c": null, "d": 0})),
        (r#"{"amount":0.5,"code":"2.5"}"#, json!({"a": 0.5, "c": 2.5, "d": 0})),
        (r#"{"code":"x"}"#, json!({"a": null, "c": null, "d": 1})),
    ] {
        let mut spool = spool(query, &known, &[record]);
        assert_eq!(rows(&duckdb, &mut spool, query).await, json!([expected]), "{record}");
    }
}

#[tokio::test]
#[ignore = "needs DuckDB: .ci/run pipeline"]
async fn large_and_wide_records_are_read() {
    let duckdb = duckdb().await;
    let fields: Vec<String> = (0..2_000).map(|index| format!("\"f{index}\":{index}")).collect();
    let records = [format!("{{{}}}", fields.join(",")), "\u{1}".repeat(3 << 20)];
    let query = "SELECT f999, length(_data) > 0 AS kept FROM records";
    let rows = rows(&duckdb, &mut spool(query, &[], &records), query).await;
    assert_eq!(rows, json!([{"f999": 999, "kept": true}, {"f999": null, "kept": true}]));
}

#[tokio::test]
async fn a_missing_binary_comes_with_advice() {
    let error = DuckDb::find(Path::new("/nonexistent/duckdb")).await.err().unwrap();
    assert!(error.to_string().contains("pip install duckdb-cli"));
}

#[test]
fn the_directory_is_private_and_temporary_and_keeps_a_reserve() {
    use std::os::unix::fs::PermissionsExt;
    let spool = spool("", &[], &["{}"]);
    let directory = spool.path("");
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
    assert!(spool.check_disk(u64::MAX).unwrap_err().to_string().contains("TMPDIR"));
    drop(spool);
    assert!(!Path::new(&directory).exists());
}

#[test]
fn numbers_that_json_lacks_become_null() {
    let row = r#"{"NaN":NaN,"é\"Infinity\\":[-Infinity,Infinity,-1]}"#;
    assert_eq!(
        finite(row.to_owned()),
        r#"{"NaN":"NaN","é\"Infinity\\":["-Infinity","Infinity",-1]}"#
    );
}

#[test]
fn a_declaration_needs_a_name_and_a_type() {
    assert!(Column::declared("\"unit price\" DOUBLE").is_ok());
    for bad in ["", "amount", "amount ", "\"amount DOUBLE", "\"\" INT"] {
        assert!(Column::declared(bad).is_err(), "{bad}");
    }
}
