"""Queries give the partitions of jq 1.6, or none."""

from urllib.parse import unquote

from harness import HERE
from test_processing import BY_K, LINES, deliver, jq, put

_, RECORD, *CASES = (HERE / "queries.txt").read_text().splitlines()


def partitions(c, name, queries):
    """The value of each query that has one."""
    cases = " el".join(f"if .n=={n} then {it}" for n, it in enumerate(queries))
    query = f'def all_of(f): try ([f]|tojson) catch "error"; {{n, k: ({cases} else 0 end)}}'
    group = deliver(c, name, BY_K + "!{partitionKeyFromQuery:n}/", jq(query), LINES)
    put(c, name, [f'{{"n":{n},{RECORD[1:]}'.encode() for n in range(len(queries))])
    c.job(group, "all", lambda it: it.get("delivered", 0) + it.get("set_aside", 0) == len(queries))
    keys = (key.split("/") for key in c.objects(name, "t/"))
    return {queries[int(key[2])]: unquote(key[1][2:]) for key in keys}


def test_queries_give_the_values_of_jq(c):
    cases = [(".f", "1.5"), (".e", "1000"), (".id", "12345678901234567890")]
    cases += [(f"all_of({query})", value) for query, value in (it.split(" => ") for it in CASES)]
    for first in range(0, len(cases), 64):
        expected = dict(cases[first : first + 64])
        assert partitions(c, f"jq-{first}", list(expected)) == expected


def test_what_jq_would_evaluate_differently_has_no_partition(c):
    queries = [r'.u|gsub("\\W";"_")', '.s|scan("(x)?(b)")[0]', ".id%10", r'"a\n"|test("a$")']
    assert partitions(c, "jq-aside", queries) == {}
    group = deliver(c, "jq-grouping", BY_K, jq("{k: (1 + 2 as $x | $x * 2)}"))
    assert "needs parentheses" in c.counts(group, state="failing")["last_error"]["message"]
    c.firehose.delete_delivery_stream(DeliveryStreamName="jq-grouping")
