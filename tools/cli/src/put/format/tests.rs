//! Tests the formats on inputs as people and spreadsheets write them, and on random ones.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::super::lines::{Lines, Mode};
use super::*;

/// What a parser made of an input.
#[derive(Debug, Default)]
struct Parsed {
    keys: Vec<String>,
    data: Vec<String>,
    /// Each with its line number.
    refused: Vec<String>,
    notes: Vec<String>,
    error: Option<String>,
}

fn parser(format: Option<Format>, key: &str, delimiter: Option<&str>) -> Parser {
    Parser::new(format, key.parse().ok(), delimiter, true).unwrap()
}

fn csv(key: &str) -> Parser {
    parser(Some(Format::Csv), key, None)
}

fn jsonl(key: &str) -> Parser {
    parser(Some(Format::Jsonl), key, None)
}

fn parse(mut parser: Parser, input: impl AsRef<[u8]>) -> Parsed {
    let mode = if matches!(parser.kind, Kind::Csv(_)) { Mode::Csv } else { Mode::Text };
    let mut lines = Lines::new(Box::new(std::io::Cursor::new(input.as_ref().to_vec())), mode);
    let mut all = std::iter::from_fn(|| futures::executor::block_on(lines.next()).unwrap());
    let read = all.try_for_each(|line| parser.push(line)).and_then(|()| parser.finish());
    let mut parsed = Parsed { error: read.err().map(|it| it.to_string()), ..Parsed::default() };
    while let Some(item) = parser.pop() {
        match item {
            Item::Note(note) => parsed.notes.push(note),
            Item::Record { line, content: Err(why), .. } => {
                parsed.refused.push(format!("{line}: {why}"))
            }
            Item::Record { content: Ok(Content { key, data }), .. } => {
                parsed.keys.extend(key);
                parsed.data.push(String::from_utf8_lossy(&data).into_owned());
            }
        }
    }
    parsed
}

#[track_caller]
fn assert_has(texts: &[String], parts: &[&str]) {
    let has_all = texts.iter().zip(parts).all(|(text, part)| text.contains(part));
    assert!(has_all, "{texts:?} instead of {parts:?}");
    assert_eq!(texts.len(), parts.len(), "{texts:?} instead of {parts:?}");
}

#[test]
fn one_customer_has_one_key_however_the_csv_is_written() {
    for input in [
        "customer,item\nalice,tea\n\"Smith, J\",tea",
        "\"customer\",\"item\"\r\n\"alice\",\"tea\"\r\n\"Smith, J\",\"tea\"\r\n\r\n",
        "\u{feff}customer;price, EUR, net\nalice;1,50\nSmith, J;2,00\n",
        "customer\titem\nalice\ttea\nSmith, J\ttea\n",
        "customer|item\nalice|tea\nSmith, J|tea\n",
        "sep=:\ncustomer:item\nalice:tea\nSmith, J:tea\n",
        "\"sep=;\"\ncustomer;item\nalice;tea\nSmith, J;tea\n",
        "Orders, by customer\n\ncustomer;item;n\nalice;tea;1\nSmith, J;tea;2\n",
        "Customer,,\nExported,today,\n,,\ncustomer,item,n\nalice,tea,\n,,\n \n\"Smith, J\",tea,2\n",
        " Customer , item\n \"alice\" , tea\n\"Smith, J\" , tea\n",
        "customer,item\nalice,tea,\n\"Smith, J\",5\" disk,\n",
        "customer,\"long\nname\"\nalice,\"a\n\nb\"\n\"Smith, J\",\"\"\"\n\"\n",
        "customer,item\nalice,tea\n\u{feff}customer,item\n\"Smith, J\",tea\n",
        "customer\nalice\n\"Smith, J\"\n",
        "customer,item\ralice,tea\r\"Smith, J\",tea\r",
        "customer,item\ralice,tea\r\"Smith, J\",tea\n",
        "customer,item\ralice,\"green\ntea\"\r\"Smith, J\",tea",
        "customer,item\r\r\nalice,tea\r\r\n\"Smith, J\",tea\r\r\n",
    ] {
        for key in ["customer", "1"] {
            let parsed = parse(csv(key), input);
            assert_eq!(parsed.keys, ["alice", "Smith, J"], "{key} of {input:?}: {parsed:?}");
            assert!(parsed.refused.is_empty(), "{key} of {input:?}: {parsed:?}");
        }
    }
}

#[test]
fn rows_are_stored_as_they_are_and_what_is_skipped_is_named() {
    let parsed = parse(csv(""), "Orders\r\nk,v\r\n\"a\",\"1\r\n2\"\r\nb\r\nk,v\r\n");
    assert_eq!(parsed.data, ["\"a\",\"1\r\n2\"", "b"]);
    let notes =
        ["line 2 is taken as the header", "lines above", "line 5 has fewer", "line 6 repeats"];
    assert_has(&parsed.notes, &notes);
    assert_has(&parse(csv("k"), "k,v\na,1\n").notes, &[]);
    // A ragged row does not turn the rows before it into titles.
    assert_eq!(parse(csv("1"), "k,v,w\na,x\nb,x,y\nc,x,y\n").keys, ["a", "b", "c"]);
    for empty in ["", "\n,,\n", "k,v\n"] {
        let parsed = parse(csv("k"), empty);
        assert!(parsed.data.is_empty(), "{parsed:?}");
        assert!(parsed.error.is_none(), "{parsed:?}");
    }
}

#[test]
fn a_table_without_a_header_keeps_its_first_row() {
    let bare =
        |delimiter| Parser::new(Some(Format::Csv), "1".parse().ok(), delimiter, false).unwrap();
    assert_eq!(
        parse(bare(None), "\"alice\",\"tea\"\n\"Smith, J\",tea\n").keys,
        ["alice", "Smith, J"]
    );
    assert_eq!(parse(bare(None), "alice;tea").keys, ["alice"]);
    let ambiguous = "alice;1,50\nbob;2,00\n";
    assert!(parse(bare(None), ambiguous).error.unwrap().contains("--delimiter"));
    assert_eq!(parse(bare(Some(";")), ambiguous).keys, ["alice", "bob"]);
}

#[test]
fn a_row_whose_key_is_in_doubt_is_refused_with_its_line() {
    let input = b"v,k\n1,a\nSmith, J,b\n\"x\n2,c\n\"y\",d\n3\n4,\xe9\n\xe9,e\n\"z,f\n5,g\n";
    let parsed = parse(csv("k"), input);
    assert_eq!(parsed.keys, ["a", "e"]);
    let refused = [
        "3: it has 3 fields",
        "continues to line 6",
        "7: it has no field 2",
        "8: its key is not UTF-8",
        "10: a quote is never closed",
    ];
    assert_has(&parsed.refused, &refused);
    let long =
        format!("k,v\na,1\nb,\"{}\"\nc,2\n", format!("{}\n", "x".repeat(1 << 20)).repeat(11));
    let parsed = parse(csv("k"), long);
    assert_eq!(parsed.keys, ["a", "c"]);
    assert_has(&parsed.refused, &["3: longer than"]);
}

#[test]
fn a_key_column_that_is_missing_or_ambiguous_stores_nothing() {
    let endless = "k;v\n".to_owned() + &"a;1\n".repeat(200);
    for (key, input, error) in [
        ("id", &*endless, r#"no header has a column "id"; line 1 has "k", "v""#),
        ("3", "k,v\na,1\n", "there is no column 3"),
        ("k", "k,k\na,1\n", "columns 1 and 2"),
        ("1", "\"k,v\na,1\n", "never closed"),
    ] {
        let parsed = parse(csv(key), input);
        assert!(parsed.data.is_empty(), "{parsed:?}");
        assert!(parsed.error.as_ref().unwrap().contains(error), "{parsed:?}");
    }
}

#[test]
fn the_first_row_of_a_pipe_is_sent_without_waiting_for_more() {
    let mut parser = csv("k");
    for line in ["k,v", "a,1"] {
        parser.push(Line::from(line)).unwrap();
    }
    assert!(matches!(parser.pop(), Some(Item::Record { line: 2, .. })));
}

#[test]
fn json_lines_get_their_key_from_a_member() {
    let input = "{\"k\":\"a\\u00e9\"}\n\n{\"k\": 7}\r\n{\"k\":7.0}\n{\"k\":18446744073709551615}\n\
                 {\"k\":18446744073709551617}\n{\"k\":null}\n{}\n{\"k\":\n[1]\n";
    let parsed = parse(jsonl("k"), input);
    assert_eq!(parsed.keys, ["aé", "7", "7", "18446744073709551615"]);
    assert_eq!(parsed.data[1], "{\"k\": 7}");
    let refused =
        ["6: its member", "is null", "no member", "9: it is not valid JSON", "not a JSON object"];
    assert_has(&parsed.refused, &refused);
    assert_eq!(parse(jsonl("a.b"), "{\"a\":{\"b\":1}}\n{\"a.b\":2}").keys, ["1", "2"]);
    assert_eq!(parse(jsonl("k"), "{\"k\":NaN}\n{\"k\":1}").keys, ["1"]);
    let array = parse(jsonl("k"), "[\n{\"k\":1},\n{\"k\":2}\n]\n");
    assert!(array.data.is_empty());
    assert!(array.error.unwrap().contains("jq -c"));
}

#[test]
fn plain_lines_keep_their_keys_but_warn_once() {
    for (key, delimiter, line, expected, warning) in [
        ("3", None, "a b  c", "c", None),
        ("2", Some(","), "a,,c", "", None),
        ("4", None, "host \"GET /\" 200", "200", None),
        ("1", None, "17", "17", None),
        ("1", Some(","), "\"alice\",\"tea\"", "\"alice\"", Some("has quotes")),
        ("2", Some(","), "\"Smith, J\",tea", " J\"", Some("has quotes")),
        ("1", Some(","), "alice;tea", "alice;tea", Some("does not contain the delimiter")),
        ("1", None, "alice,green tea", "alice,green", Some("--format csv")),
        ("1", None, "{\"k\": 1}", "{\"k\":", Some("--format jsonl")),
    ] {
        let parsed = parse(parser(None, key, delimiter), format!("{line}\n{line}\n\n"));
        assert_eq!(parsed.keys, [expected; 2]);
        assert_has(&parsed.refused, &[]);
        assert_has(&parsed.notes, warning.as_slice());
    }
    let parsed = parse(parser(None, "2", None), b"a\na \xff\n\xff b\n");
    assert_has(&parsed.refused, &["1: it has no field 2", "2: its key is not UTF-8"]);
    assert_eq!(parsed.keys, ["b"]);
    let parsed = parse(parser(None, "", None), "5\" disk\n\na,\"b\nc\"\n");
    assert_eq!(parsed.data.len(), 4, "without a key field, a blank line is a record");
    assert_has(&parsed.notes, &["line 3 ends within quotes"]);
}

#[test]
fn flags_that_do_not_go_together_are_refused() {
    for (format, key, delimiter, has_header) in [
        (None, "name", None, true),
        (None, "1", None, false),
        (Some(Format::Csv), "name", None, false),
        (Some(Format::Csv), "1", Some("::"), true),
        (Some(Format::Jsonl), "name", Some(","), true),
    ] {
        assert!(Parser::new(format, key.parse().ok(), delimiter, has_header).is_err());
    }
}

fn random_text(random: &mut SmallRng, parts: &[&str], count_max: usize) -> String {
    (0..random.random_range(0..=count_max)).map(|_| *parts.choose(random).unwrap()).collect()
}

#[test]
fn what_a_csv_writer_writes_is_read_back() {
    for seed in 0..200 {
        let mut random = SmallRng::seed_from_u64(seed);
        let separator = *csv_header::SEPARATORS.choose(&mut random).unwrap();
        let style =
            *[csv::QuoteStyle::Always, csv::QuoteStyle::Necessary].choose(&mut random).unwrap();
        let write = |fields: &[String]| {
            let mut writer = csv::WriterBuilder::new()
                .delimiter(separator)
                .quote_style(style)
                .from_writer(vec![]);
            writer.write_record(fields).unwrap();
            String::from_utf8(writer.into_inner().unwrap())
                .unwrap()
                .trim_end_matches('\n')
                .to_owned()
        };

        let mut keys = vec![];
        let mut rows = vec![];
        for _ in 0..random.random_range(1..6) {
            let parts = ["a", "é", " ", ",", ";", "\t", "|", "\"", "\n", "\r\n", "\r"];
            let [before, key, after] = [0; 3].map(|_| random_text(&mut random, &parts, 5));
            keys.push(format!("<{key}>"));
            rows.push(write(&[before, format!("<{key}>"), after]));
        }
        let end = *["\n", "\r\n", "\r"].choose(&mut random).unwrap();
        let input = write(&["x", "key", "y"].map(str::to_owned)) + end + &rows.join(end);

        let parsed = parse(csv("key"), &input);
        assert_eq!(
            (&parsed.keys, &parsed.data),
            (&keys, &rows),
            "seed {seed}: {input:?} {parsed:?}"
        );
    }
}

#[test]
fn random_input_never_panics_and_is_stored_only_as_it_is() {
    let parts = ["k", "1", " ", ",", ";", "\"", "\n", "\r\n", "sep=", "{", "}", "{\"k\":1}", ":"];
    for seed in 0..200 {
        let input = random_text(&mut SmallRng::seed_from_u64(seed), &parts, 30);
        for parser in [csv("k"), csv("2"), csv(""), jsonl("k"), parser(None, "2", Some(","))] {
            let parsed = parse(parser, &input);
            assert!(parsed.data.iter().all(|data| input.contains(data)), "seed {seed}: {parsed:?}");
            assert!(parsed.error.is_none() || parsed.data.is_empty(), "seed {seed}: {parsed:?}");
        }
    }
}
