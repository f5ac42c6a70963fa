"""Each check of the judge rejects a false response, and accepts the true one that resembles it."""

import io
import itertools
import unittest
from contextlib import redirect_stdout

from . import pairwise
from .cells import check_coverage
from .history import Call, Error, History, Page, Stored
from .judge import THROTTLED, Judge
from .offered import shortfalls
from .resends import AGENTS, Resends

A, B = Stored("shard", 1, "a"), Stored("shard", 2, "b")
UNKNOWN = Error("InternalFailure", "")


def put(at: float, error: Error | None = None, **records: Stored | Error) -> Call:
    return Call("client", "put_records", at, at + 1, error, records)


def count(stored: list[Stored], *calls: Call, page: Page | None = None) -> int:
    history = History(list(calls), [page] if page else [])
    return len(list(Judge(stored, [history]).false_responses(history)))


class JudgeTest(unittest.TestCase):
    def test_an_acknowledged_record_is_stored_once(self) -> None:
        moved = A._replace(number=2)
        for stored, false in (([A], 0), ([], 1), ([moved], 1), ([A, moved], 1)):
            self.assertEqual(count(stored, put(0, a=A)), false, stored)

    def test_a_call_without_an_id_may_be_stored_again(self) -> None:
        call = put(0, a=A)
        call.has_id = False
        moved = A._replace(number=2)
        for stored, false in (([A], 0), ([], 1), ([moved], 1), ([A, moved], 0)):
            self.assertEqual(count(stored, call), false, stored)

    def test_only_concurrent_calls_may_change_places(self) -> None:
        self.assertEqual(count([A, B], put(0, b=B), put(0.5, a=A)), 0)
        self.assertEqual(count([A, B], put(0, b=B), put(2, a=A)), 1)

    def test_an_error_is_a_claim(self) -> None:
        for code, false in (
            ("InternalFailure", [0, 0, 1]),
            (THROTTLED, [0, 1, 1]),
            ("ServiceUnavailableException", [0, 1, 1]),
            ("ResourceNotFoundException", [1, 1, 1]),
        ):
            call = put(0, Error(code, ""), a=Error(code, ""))
            self.assertEqual([count([A] * copies, call) for copies in range(3)], false, code)
        denial = UNKNOWN._replace(message="Nothing was stored.")
        self.assertEqual(count([A], put(0, denial, a=denial)), 1)

    def test_an_outage_fails_the_whole_call(self) -> None:
        self.assertEqual(count([], put(0, a=UNKNOWN, b=UNKNOWN)), 1)
        self.assertEqual(count([A], put(0, a=A, b=UNKNOWN)), 0)
        self.assertEqual(count([], put(0, a=Error(THROTTLED, ""))), 0)

    def test_a_page_is_complete_and_as_fresh_as_it_claims(self) -> None:
        for operation, began, arrived, records, lag, false in (
            ("get_records", 2, 3, [A, B], 0, 0),
            ("get_records", 2, 3, [A], 0, 1),
            ("get_records", 2, 3, [A], 1, 0),
            ("get_records", 0, 9, [], 0, 0),
            ("get_records", 2, 3, [B], 1, 1),
            ("get_records", 2, 3, [B, A], 1, 1),
            ("subscribe_to_shard", 2, 3, [], 0, 1),
            ("subscribe_to_shard", 0, 3, [], 0, 0),
            ("subscribe_to_shard", 0, 9, [], 0, 1),
        ):
            page = Page(Call("client", operation, began, began), arrived, "shard", 0, records, lag)
            self.assertEqual(count([A, B], put(0, a=A, b=B), page=page), false, page)

    def test_no_fault_can_be_left_out(self) -> None:
        with self.assertRaisesRegex(SystemExit, r"no cell.*\['flood'\]"):
            check_coverage(
                "Commands:\n  kill   Kill\n  flood  Flood\n  heal   End\n\nOptions:\n", []
            )
        with self.assertRaisesRegex(SystemExit, "does not list"):
            check_coverage("help in another format", ["one/kill"])


class SweepTest(unittest.TestCase):
    def test_a_shard_must_take_nine_in_ten_puts_and_no_call_may_fail(self) -> None:
        def problems(taken: int, *others: Call) -> list[str]:
            calls = [put(20, a=A) for _ in range(taken)]
            return list(shortfalls(History([*calls, *others]), ["shard"], 15, 25))

        self.assertEqual(problems(90), [])
        self.assertEqual(problems(89), ["shard took 89 of 100 puts"])
        self.assertEqual(problems(89, put(5, a=A)), ["shard took 89 of 100 puts"])
        self.assertEqual(problems(90, put(5, UNKNOWN)), [])
        self.assertEqual(len(problems(90, put(20, UNKNOWN))), 1)

    def test_a_pairwise_selection_is_small_and_has_every_pair(self) -> None:
        cells = {"".join(it): it for it in itertools.product("ab", "cd", "ef", "ghi")}
        chosen = [cells[name] for name in pairwise.select(cells)]

        self.assertLess(len(chosen), len(cells) / 2)
        for values in cells.values():
            for pair in itertools.combinations(values, 2):
                self.assertTrue(any(set(pair) <= set(it) for it in chosen), pair)


class ResendsTest(unittest.TestCase):
    def problems(self, stored: list[Stored], port: int = 2, attempt: int = 1) -> list[str]:
        """Each program sends a put from port 1, and then again from `port` as this attempt."""
        resends = Resends()
        for agent in AGENTS.values():
            head = f"User-Agent: {agent}\r\nX-Amz-Target: Kinesis_20131202.PutRecord\r\n"
            head += "amz-sdk-invocation-id: a\r\namz-sdk-request: attempt="
            resends.note(1, f"{head}1; max=3")
            resends.note(port, f"{head}{attempt}; max=3")
        with redirect_stdout(io.StringIO()):
            return resends.problems(Judge(stored, []))

    def test_every_program_must_resend(self) -> None:
        self.assertEqual(self.problems([]), [])
        # Neither a retransmission of TCP nor a retry of the SDK is a resend.
        self.assertEqual(len(self.problems([], port=1)), len(AGENTS))
        self.assertEqual(len(self.problems([], attempt=2)), len(AGENTS))

    def test_a_duplicate_names_its_program(self) -> None:
        record = Stored("shard", 1, "up/okhttp/put-0/0")
        self.assertEqual(self.problems([record]), [])

        [problem] = self.problems([record, record._replace(number=2)])
        self.assertRegex(problem, "^okhttp: .* 1 of 1 records")
