"""Compares what applications were told with what the stream holds in the end."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from .history import Call, Error, History, Page, Stored

THROTTLED = "ProvisionedThroughputExceededException"
NOTHING_STORED = {THROTTLED, "ServiceUnavailableException"}
# Any other error blames the request, and all requests are valid.
TRANSIENT = {*NOTHING_STORED, "", "InternalFailure", "LimitExceededException"}
# An event has no request that dates it, so it may miss the records of so many seconds.
EVENT_AGE = 3


def has_failed(call: Call) -> bool:
    """As at AWS, a subscription may be refused while its predecessor is still registered."""
    renewal = ("subscribe_to_shard", "ResourceInUseException")
    return call.error is not None and (call.operation, call.error.code) != renewal


def claimed_time(page: Page) -> float:
    """A lag of 0 claims that the reader has every record that was acknowledged before this time."""
    if page.call.operation == "get_records":
        return page.call.began
    # A node may be paused between reading records and sending them.
    return max(page.call.began, (page.previous if page.records else page.arrived) - EVENT_AGE)


class Judge:
    """`excused` holds error codes that the fault itself makes true, also for all records of a 200."""

    def __init__(
        self, stored: list[Stored], histories: Iterable[History], excused: Iterable[str] = ()
    ) -> None:
        self.excused = set(excused)
        self.copies: dict[str, list[Stored]] = defaultdict(list)
        self.shards: dict[str, list[Stored]] = defaultdict(list)
        for record in sorted(stored):
            self.copies[record.name].append(record)
            self.shards[record.shard].append(record)
        self.acked: dict[str, list[tuple[float, int]]] = defaultdict(list)
        self.never_put = set(self.copies)
        for call in (call for history in histories for call in history.calls):
            self.never_put -= call.records.keys()
            for outcome in call.records.values():
                if isinstance(outcome, Stored):
                    self.acked[outcome.shard].append((call.ended, outcome.number))

    def newest(self, shard: str, before: float) -> int:
        return max((number for at, number in self.acked[shard] if at < before), default=0)

    def waits(self, history: History) -> Iterator[float]:
        """From each call to its client's next success, and from each put to its event."""
        since: dict[str, float] = {}
        for call in history.calls:
            yield call.ended - since.setdefault(call.client, call.began)
            if not has_failed(call) and all(isinstance(it, Stored) for it in call.records.values()):
                del since[call.client]
        acked = {number: at for shard in self.acked.values() for at, number in shard}
        for page in history.pages:
            if "/subscribe-" in page.call.client:
                yield from (
                    page.arrived - acked.get(it.number, page.arrived) for it in page.records
                )

    def false_responses(self, history: History) -> Iterator[tuple[str, Call, float]]:
        """Each false response once: what is wrong with it, its call, and when it arrived."""
        for call in history.calls:
            if wrong := self.check_call(call):
                yield wrong, call, call.ended
        for page in history.pages:
            if wrong := self.check_page(page):
                yield wrong, page.call, page.arrived

    def check_call(self, call: Call) -> str | None:
        for name, outcome in call.records.items():
            copies = self.copies[name]
            if len(copies) > 1 and call.has_id:
                return "a record is stored twice"
            if isinstance(outcome, Error):
                if copies and outcome.code in NOTHING_STORED:
                    return f"a record is stored despite {outcome.code}"
                message = outcome.message.lower()
                if copies and "nothing was stored" in message and "earlier attempt" not in message:
                    return "a record is stored although the message denies it"
            elif outcome not in copies:
                return "an acknowledged record is not stored at its sequence number"
            elif outcome.number <= self.newest(outcome.shard, call.began):
                return "a record precedes one that was acknowledged before its call"
        if call.error:
            is_false = has_failed(call) and call.error.code not in TRANSIENT | self.excused
            return f"a valid request got {call.error.code}" if is_false else None
        codes = [it.code for it in call.records.values() if isinstance(it, Error)]
        if len(codes) == len(call.records) and set(codes) - {THROTTLED} - self.excused:
            return "an outage failed every record of a 200"
        return None

    def check_page(self, page: Page) -> str | None:
        following = [it for it in self.shards[page.shard] if it.number > page.after]
        if page.records != following[: len(page.records)]:
            return "a page skips, repeats, reorders or invents records"
        reached = page.records[-1].number if page.records else page.after
        if page.lag == 0 and reached < self.newest(page.shard, claimed_time(page)):
            return "the lag is 0 although acknowledged records follow"
        return None
