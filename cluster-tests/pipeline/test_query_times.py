"""`strptime` reads generated texts as the real jq 1.6 does. QUERY_TIMES sets their number."""

import json
import os
import random
import re
import shutil
from datetime import UTC, datetime

import pytest

from harness import BINARY, run

DATES = (
    "%F|%Y%m%d|%d/%b/%Y|%a, %d %b %Y|%A %B %e %Y|%D|%x|%-d.%-m.%y|%Y %j|%b %e|%Y-%m|%C%y %h %d %u"
)
CLOCKS = "| %T|T%H:%M:%S|%H%M%S| %r|%t%l:%M%p| %R|:%X|%n%k%%"
WHOLE = "%c|%s|%T|%a %b %d %T %Z %Y|%a %b %d %T %z %Y|%w %F"
ENDS = "||Z| %Z|%Z|%z| %z| %z %Z| GMT%z| (%Z)| "
QUERY = ".f as $f | {k: (.s | try (strptime($f) | [., mktime]) catch 0 | tojson)}"
# The environment in which the worker starts the process of a query.
CHILD = {"TZ": "UTC0", "TOKIO_WORKER_THREADS": "1", "MIMALLOC_ARENA_RESERVE": "64MiB"}


def generate(rng):
    def one(choices):
        return rng.choice(choices.split("|"))

    form = (one(DATES) + one(CLOCKS) if rng.random() < 0.8 else one(WHOLE)) + one(ENDS)
    filled = form.replace("%Z", one("UTC|PST|CEST|Europe/Berlin|+03|GMT+2|"))
    filled = filled.replace("%z", one("Z|+0200|-05:30|+01"))
    text = datetime.fromtimestamp(rng.randrange(2**32), UTC).strftime(filled)
    text += one("|||| |\n| INFO ready| é|.123|x")
    if rng.random() < 0.3:
        at = rng.randrange(len(text))
        text = text[:at] + one("| |0|3|6|9|:|é") + text[at + rng.randrange(2) :]
    return json.dumps({"f": form, "s": text.lower() if rng.random() < 0.1 else text})


def test_strptime_agrees_with_jq():
    if not shutil.which("jq") or run("jq", "--version").strip() != "jq-1.6":
        pytest.skip("jq 1.6 is not installed")
    rng = random.Random(1)
    cases = [generate(rng) for _ in range(int(os.environ.get("QUERY_TIMES", "2000")))]
    theirs = run("jq", "-r", f"{QUERY} | .k", input="\n".join(cases), env=os.environ | CHILD)
    task = json.dumps({"query": QUERY, "keys": ["k"]}) + "\n"
    task += "".join(f"[0,{len(it)}]\n{it}" for it in cases)
    ours = run(BINARY, "worker", "--evaluate-query", input=task, env=CHILD)
    values = [json.loads(line)["Ok"][0] for line in ours.splitlines()[1:]]
    # Years after 9999 are errors, as the manual says.
    expected = ["0" if re.match(r"..\d{5}", it) else it for it in theirs.splitlines()]
    results = zip(cases, expected, values, strict=True)
    wrong = [it for it in results if it[1] != it[2]]
    assert not wrong, f"{len(wrong)} differ: {wrong[:25]}"
