//! Configurations that were written for Amazon's agent, and the records that they yield.

use super::*;

/// The records that an option makes of a file, and the summary.
fn convert(option: &Value, text: &str) -> (Value, String) {
    let mut world = World::with("log", json!({"dataProcessingOptions": [option]}));
    world.append("log", format!("{text}\n"));
    let mut flow = world.start();
    let records = world.drain(&mut flow, 0);
    let records = records.iter().map(|it| serde_json::from_str::<Value>(it).unwrap());
    (records.collect(), flow.metrics.summary())
}

fn csv(delimiter: &str) -> Value {
    json!({"optionName": "CSVTOJSON", "customFieldNames": ["a", "b"], "delimiter": delimiter})
}

#[test]
fn a_delimiter_with_a_backslash_or_bracket_is_a_regular_expression() {
    let patterns =
        [(r"\|", "|"), ("[;|]", ";"), (r"\s*", " \t"), (r"\t", "\t"), (r"\u0001", "\x01")];
    let literals = ["|", ".", "||", "^", r"\", "]["].map(|it| (it, it));
    for (delimiter, text) in patterns.into_iter().chain(literals) {
        let (records, _) = convert(&csv(delimiter), &format!("12{text}\"3{text}4\""));
        assert_eq!(records, json!([{"a": "12", "b": format!("3{text}4")}]), "{delimiter}");
    }
}

#[test]
fn short_rows_are_padded_and_long_ones_rejected_and_both_are_counted_once() {
    // The last row is offered twice, because the batch is full.
    let (records, summary) = convert(&csv(","), "1\n1,2\n1,2,3\n1,2\n1");
    let short = json!({"a": "1", "b": null});
    let full = json!({"a": "1", "b": "2"});
    assert_eq!(records, json!([short, full, full, short]));
    assert_eq!(summary, "records sent: 0, records rejected: 1, rows padded: 2");
}

#[test]
fn a_row_is_cut_only_if_the_header_or_the_flow_allows_its_fields() {
    let settings = json!({"dataProcessingOptions": [csv(",")], "skipHeaderLines": 2});
    let mut world = World::with("*.csv", settings);
    world.append("narrow.csv", "title\na,b,\n1,Lovelace, Ada\n2,3,,\n");
    world.append("wide.csv", "title\na,b,c\n4,5,6\n7,8,9,0\n");
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0), [r#"{"a":"2","b":"3"}"#, r#"{"a":"4","b":"5"}"#]);

    let rejects = rejected(&flow);
    let lines = Vec::from_iter(rejects.iter().map(|it| &it["line"]));
    assert_eq!(lines, ["1,Lovelace, Ada", "7,8,9,0"]);
    assert!(rejects[0]["reason"].as_str().unwrap().contains("dropExtraFields"));

    let mut option = csv(",");
    assert_eq!(convert(&option, "1,2,3").0, json!([]));
    option["dropExtraFields"] = true.into();
    assert_eq!(convert(&option, "1,2,3").0, json!([{"a": "1", "b": "2"}]));
}

#[test]
fn a_quoted_field_may_have_any_number_of_lines() {
    let field = "x,y\n".repeat(50_000);
    let (records, _) = convert(&csv(","), &format!("1,\"{field}\"\n2,b"));
    assert!(
        records
            == json!([{"a": "1", "b": field.trim_end().to_owned() + "\n"}, {"a": "2", "b": "b"}])
    );
}

#[test]
fn a_row_beyond_the_limit_is_rejected_whole() {
    for line_bytes_max in [config::LINE_BYTES_MAX, 100_000] {
        let mut world = World::with("log", json!({"dataProcessingOptions": [csv(",")]}));
        world.settings.splitter.record_bytes_max = line_bytes_max;
        let row = format!("1,\"{}end\"", "some, text\nmore text\n".repeat(60_000));
        world.append("log", format!("{row}\n2,b\n"));

        let mut flow = world.start();
        assert_eq!(world.finish(&mut flow).0, [r#"{"a":"2","b":"b"}"#]);
        let rejects = rejected(&flow);
        let parts = Vec::from_iter(rejects.iter().map(|it| it["line"].as_str().unwrap()));
        assert!(parts.join("\n") == row);
    }
}

#[test]
fn a_row_waits_for_a_writer_that_pauses_within_quotes() {
    let mut world = World::with("log", json!({"dataProcessingOptions": [csv(",")]}));
    let writer = File::create(world.path("log")).unwrap();
    world.write(&writer, "1,\"one\nx,y\n");
    let mut flow = world.start();
    assert!([0, 3_600_000].map(|it| world.drain(&mut flow, it)).concat().is_empty());
    assert_eq!(flow.metrics.open_quotes.get(), 1);

    world.write(&writer, "two\"\n");
    assert_eq!(world.drain(&mut flow, 0), [r#"{"a":"1","b":"one\nx,y\ntwo"}"#]);
}

#[test]
fn the_rest_of_a_row_that_was_rejected_unfinished_is_no_row() {
    let mut world = World::with("log", json!({"dataProcessingOptions": [csv(",")]}));
    for (part, expected) in
        [("1,\"one\n", &[][..]), ("two\nthree\"\n2,b\n", &[r#"{"a":"2","b":"b"}"#])]
    {
        world.append("log", part);
        let (stored, error) = world.once();
        assert_eq!(stored, expected);
        assert!(error.unwrap().contains("rejected records: 1"));
    }
}

#[test]
fn a_stray_quote_costs_only_its_row_if_whole_rows_follow_it() {
    for (rest, stored) in [("2,b\n3,c\n", 2), ("2,b\ntext\n", 0)] {
        let mut world = World::with("log", json!({"dataProcessingOptions": [csv(",")]}));
        world.append("log", format!("1,\"stray\n{rest}"));
        let (records, error) = world.once();
        assert_eq!(records.len(), stored);
        assert!(error.unwrap().contains("rejected records: 1"));
    }
}

#[test]
fn a_row_with_another_delimiter_is_rejected() {
    let (records, summary) = convert(&csv(","), "1;2\n1\t2\n1;2,3");
    assert_eq!(records, json!([{"a": "1;2", "b": "3"}]));
    assert_eq!(summary, "records sent: 0, records rejected: 2");
}

#[test]
fn quotes_around_a_part_of_a_field_are_text() {
    let (records, _) = convert(&csv(","), r#""Big" sale,a 5" nail"#);
    assert_eq!(records, json!([{"a": "\"Big\" sale", "b": "a 5\" nail"}]));
}

#[test]
fn a_pattern_matches_the_whole_line_if_it_can() {
    for (pattern, b) in [(r"^(\d+) (.*?)", "disk full"), (r"(\d+) (\w+)", "disk")] {
        let names = ["a", "b"];
        let option =
            json!({"optionName": "LOGTOJSON", "matchPattern": pattern, "customFieldNames": names});
        let record = &convert(&option, "12 disk full").0[0];
        assert_eq!([&record["a"], &record["b"]], ["12", b]);
    }
}

#[test]
fn the_referrer_has_both_spellings() {
    let option = json!({"optionName": "LOGTOJSON", "logFormat": "COMBINEDAPACHELOG"});
    let (records, _) = convert(&option, r#"h - - [t] "GET /" 200 0 "/from" "curl/8""#);
    assert_eq!([&records[0]["referer"], &records[0]["referrer"]], ["/from"; 2]);
}

#[test]
fn metadata_is_added() {
    let metadata = json!({"host": {"name": "web-1"}});
    let option = |it| json!({"optionName": "ADDMETADATA", "metadata": metadata, "timestamp": it});
    let (records, _) = convert(&option(json!("false")), "a \"b\"");
    assert_eq!(records, json!([{"metadata": metadata, "data": "a \"b\""}]));
    for timestamp in [json!("true"), json!(true)] {
        let before = when::now();
        let (records, _) = convert(&option(timestamp), "a");
        assert!(when::parse(records[0]["ts"].as_str().unwrap(), before).unwrap().0 >= before.0);
    }
}

#[test]
fn braces_list_alternatives() {
    let mut world = World::new("{a,b}.log");
    ["a", "b", "c", "{a,b}"].iter().for_each(|it| world.append(&format!("{it}.log"), it));
    assert_eq!(world.restart(), ["a", "b", "{a,b}"]);
}

#[test]
fn comments_and_unknown_keys_are_accepted() {
    let text = r#"{ // The "first" comment
        "checkpointFile": "run/checkpoints", "log.level": "INFO", /* another */
        "flows": [{"filePattern": "/a/*/b/*", "kinesisStream": "s", "publishQueueCapacity": 1,
            "dataProcessingOptions": [{"optionName": "SINGLELINE", "x": 1}]}]}"#;
    let config = config::Config::parse(text, Path::new("/here")).unwrap();
    assert_eq!(config.flows[0].pattern, "/a/*/b/*");
    assert_eq!(config.state, Some("/here/run/checkpoints.tristream".into()));
    let warnings = [
        r#"the unknown key "log.level" is ignored"#,
        r#"flow 1: dataProcessingOptions: the unknown key "x" is ignored"#,
        r#"flow 1: the unknown key "publishQueueCapacity" is ignored"#,
    ];
    assert_eq!(config.warnings, warnings);
}

#[test]
fn a_line_with_text_outside_the_log_format_is_kept_and_counted() {
    let pattern = r"(\w+) (\d+)";
    let names = ["a", "b"];
    let option =
        json!({"optionName": "LOGTOJSON", "matchPattern": pattern, "customFieldNames": names});
    let (records, summary) = convert(&option, "price 19.99\nprice 19\nthe price 19");
    assert_eq!(records[0], json!({"a": "price", "b": "19", "_line": "price 19.99"}));
    assert_eq!(records[1], json!({"a": "price", "b": "19"}));
    assert_eq!(summary, "records sent: 0, records partly matched: 2");
}

#[test]
fn a_quoted_field_keeps_its_line_breaks_and_trimmed_fields_are_counted() {
    let (records, summary) = convert(&csv(","), "1,\"x\nm,n\r\ny,z\"\r\" a \", b ");
    assert_eq!(records, json!([{"a": "1", "b": "x\nm,n\r\ny,z"}, {"a": " a ", "b": "b"}]));
    assert_eq!(summary, "records sent: 0, rows trimmed: 1");
}

#[test]
fn a_repeated_field_name_gets_a_warning() {
    let text = r#"{"flows": [{"filePattern": "/a", "kinesisStream": "s", "dataProcessingOptions":
        [{"optionName": "CSVTOJSON", "customFieldNames": ["a", "b", "a"]}]}]}"#;
    let config = config::Config::parse(text, Path::new("/here")).unwrap();
    assert!(config.warnings.concat().contains(r#"repeats "a""#));
}

#[test]
fn a_line_that_does_not_match_whole_can_be_kept() {
    let option = json!({"optionName": "LOGTOJSON", "matchPattern": r"(\d+)",
        "customFieldNames": ["a"], "unmatchedFieldName": "line"});
    let expected = json!([{"a": "19", "line": "19.99"}, {"a": "19"}, {"a": null, "line": "-"}]);
    assert_eq!(convert(&option, "19.99\n19\n-"), (expected, "records sent: 0".into()));
}

#[test]
fn spaces_around_fields_can_be_kept() {
    let mut option = csv(",");
    option["trimFields"] = false.into();
    let expected = json!([{"a": " 1 ", "b": "\t"}]);
    assert_eq!(convert(&option, " 1 ,\t"), (expected, "records sent: 0".into()));
}

#[test]
fn a_hyphen_after_a_class_is_literal_as_in_java() {
    let option = json!({"optionName": "LOGTOJSON", "matchPattern": r"([\d-\s:]+),([\\d-f]+?)",
        "customFieldNames": ["a", "b"]});
    assert_eq!(convert(&option, "1-2 3:4,ee").0, json!([{"a": "1-2 3:4", "b": "ee"}]));
}

#[test]
fn a_blank_line_is_not_a_row() {
    let (records, summary) = convert(&csv("\t"), "\n \r\n\t");
    assert_eq!(records, json!([{"a": "", "b": ""}]));
    assert_eq!(summary, "records sent: 0, records skipped: 2");
}

#[test]
fn syslog_has_the_forms_that_amazons_agent_accepts() {
    let option = json!({"optionName": "LOGTOJSON", "logFormat": "SYSLOG"});
    for time in ["Mar 12 12:01:02", "March\t2  1:01:2", "Mar 12 12:01:02,5", "2026-03-12T12:01:02Z"]
    {
        for facility in ["<4.6> ", ""] {
            let expected = json!([{"timestamp": time, "hostname": "web", "program": "sshd",
                "processid": "7", "message": "hello"}]);
            assert_eq!(
                convert(&option, &format!("{time} {facility}web sshd[7]: hello")).0,
                expected
            );
        }
    }
}

#[test]
fn further_fields_of_an_access_log_are_reported_and_shift_nothing() {
    let option = json!({"optionName": "LOGTOJSON", "logFormat": "COMBINEDAPACHELOG"});
    for before in ["example.com:80 ", "", "- ", "192.0.2.9, ", "Mar 2 12:00:01 web nginx: "] {
        for (host, user) in
            [("192.0.2.1", "-"), ("::1", "al"), ("::1", "Al Li"), ("a.example", "-")]
        {
            for after in ["", " -", " [x]"] {
                let line =
                    format!(r#"{before}{host} - {user}{after} [t] "GET /" 200 0 "-" "curl""#);
                let (records, summary) = convert(&option, &line);
                let is_plain = before.is_empty() && after.is_empty();
                assert_eq!(summary == "records sent: 0", is_plain, "{line}");
                if records != json!([]) || (after.is_empty() && host != "a.example") {
                    let field = |name| records[0][name].as_str().unwrap_or("-");
                    assert_eq!(
                        ["host", "ident", "authuser"].map(field),
                        [host, "-", user],
                        "{line}"
                    );
                }
            }
        }
    }
}

#[test]
fn ascii_in_a_file_of_utf_16_is_rejected() {
    let wide = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    let mut world = World::with("log", json!({}));
    world.append(
        "log",
        [wide("\u{feff}中文\r\nമലയാളം\n"), b"text\r\n".into(), wide("b\r\n")].concat(),
    );
    let mut flow = world.start();
    assert_eq!(world.drain(&mut flow, 0).len(), 2);
    assert_eq!(flow.metrics.summary(), "records sent: 0, records rejected: 1");
}

#[test]
fn a_carriage_return_within_one_row_ends_none() {
    let settings = json!({"dataProcessingOptions": [csv(",")], "skipHeaderLines": 2});
    let mut world = World::with("*.csv", settings);
    world.append("log.csv", "title\r\r\na,b\r\r\n1\r,2\r\n3,x\ry\n4,5\r6,7\n");
    let rows = [["1", "2"], ["3", "x\ry"], ["4", "5"], ["6", "7"]];
    let expected = rows.map(|[a, b]| json!({"a": a, "b": b}).to_string());
    assert_eq!(world.once(), (expected.into(), None));
}
