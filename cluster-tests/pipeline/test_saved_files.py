"""Files read the same however people, Windows and spreadsheets have saved them."""

import csv
import io
import json
import subprocess

import pytest

from harness import BINARY
from test_exact_agent import PEOPLE, Flow, stored

HEADER = ["id", "name", "amount"]
ROWS = [["1", "Zoë, B.", "1,50"], ["2", 'two\nlines, 5"', "7"], ["3", "Ågren; A", ""]]
ENDINGS = {"lf": "\n", "crlf": "\r\n", "cr": "\r"}
# Each with the byte-order mark that it gets.
ENCODINGS = {"utf-8": "", "utf-8-sig": "", "utf-16-le": "\ufeff", "utf-16-be": "\ufeff", "cp1252": ""}


def encoded(text, encoding):
    return (ENCODINGS[encoding] + text).encode(encoding)


def tables(ending):
    """The table in each style, with its delimiter."""
    for delimiter, quoting, last in [
        (",", csv.QUOTE_MINIMAL, ending),
        (";", csv.QUOTE_MINIMAL, ""),
        ("\t", csv.QUOTE_ALL, ending * 3),
        (",", csv.QUOTE_ALL, "\n"),
    ]:
        lines = []
        for row in [HEADER, *ROWS]:
            csv.writer(line := io.StringIO(), delimiter=delimiter, quoting=quoting).writerow(row)
            lines.append(line.getvalue().removesuffix("\r\n"))
        yield delimiter, ending.join(lines) + last


def put(c, stream, content, *flags):
    words = [BINARY, "put", stream, "-", *flags]
    options = {"input": content, "env": c.env, "timeout": 60}
    return subprocess.run(words, capture_output=True, check=False, **options)


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_put_reads_a_table(c, place, encoding, ending):
    c.stream(place.name)
    for count, (delimiter, text) in enumerate(tables(ENDINGS[ending]), 1):
        done = put(c, place.name, encoded(text, encoding), "--format=csv", "--key-field=id")
        assert done.returncode == 0, done.stderr
        records = stored(c, place.name)
        assert len(records) == count * len(ROWS)
        texts = [it.decode("cp1252" if encoding == "cp1252" else "utf-8") for it in records[-3:]]
        assert sorted(csv.reader(texts, delimiter=delimiter)) == ROWS


def test_put_reads_rows_that_end_with_cr_in_a_file_that_ends_with_lf(c, place):
    c.stream(place.name)
    rows = [f"{n},item".encode() for n in range(921)]
    assert put(c, place.name, b"\r".join([b"id,name", *rows]) + b"\n", "--format=csv").returncode == 0
    assert sorted(stored(c, place.name)) == sorted(rows)


@pytest.mark.parametrize("row", [b"1,a\r,z", b"1,a,hello\rworld"])
def test_put_fails_if_a_stray_cr_cuts_a_row(c, place, row):
    c.stream(place.name)
    done = put(c, place.name, b"id,name,x\n0,b,c\n" + row + b"\n", "--format=csv")
    assert done.returncode == 1 and b"follows a carriage return" in done.stderr, done.stderr


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_put_reads_json_lines_or_says_why_not(c, place, encoding, ending):
    c.stream(place.name)
    lines = [json.dumps({"id": id, "name": f"é{name}"}, ensure_ascii=False) for id, name, _ in ROWS]
    text = ENDINGS[ending].join([*lines, "", ""])
    done = put(c, place.name, encoded(text, encoding), "--format=jsonl", "--key-field=id")
    is_json_lines = ending != "cr" and encoding != "cp1252"
    assert (done.returncode == 0) == is_json_lines, done.stderr
    assert sorted(stored(c, place.name)) == [it.encode() for it in lines if is_json_lines]


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_the_agent_converts_a_table_or_rejects_its_rows(c, place, encoding, ending):
    flow, expected = Flow(c, place, skipHeaderLines=1), []
    for number, (delimiter, text) in enumerate(tables(ENDINGS[ending])):
        (place / f"{number}.csv").write_bytes(encoded(text, encoding))
        flow.settings["filePattern"] = str(place / f"{number}.csv")
        flow.settings["dataProcessingOptions"] = [PEOPLE | {"delimiter": delimiter}]
        flow.run(status=int(encoding == "cp1252"))
        expected += ROWS[1:2] if encoding == "cp1252" else ROWS
    assert [list(json.loads(it).values()) for it in flow.stored()] == expected
    assert len(flow.rejects()) == 4 * len(ROWS) - len(expected)


def test_the_agent_rejects_a_table_with_another_delimiter(c, place):
    flow = Flow(c, place, skipHeaderLines=1, dataProcessingOptions=[PEOPLE])
    flow.append("id;name;amount\r\n1;Ada;1,50\r\n2;Bo;7\r\n")
    assert "delimiter" in flow.run(status=1)
    assert not flow.stored() and len(flow.rejects()) == 2


@pytest.mark.parametrize("ending", ["lf", "crlf"])
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_the_agent_reads_its_configuration_or_says_why_not(c, place, encoding, ending):
    flow = Flow(c, place, filePattern=str(place / "café.log"))
    (place / "café.log").write_text("a\n")
    text = f"// Zoë's logs\n/* two\nlines */\n{flow.configuration()}\n\n"
    saved = encoded(text.replace("\n", ENDINGS[ending]), encoding)
    said = flow.run(saved=saved, status=int(encoding == "cp1252"))
    assert "save it as UTF-8" in said if encoding == "cp1252" else flow.stored() == [b"a"]
