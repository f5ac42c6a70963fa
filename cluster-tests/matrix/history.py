"""What applications sent and were told. It holds no header, and no attempt but a call's last."""

from dataclasses import dataclass, field
from typing import NamedTuple


class Stored(NamedTuple):
    """A record with its sequence number. Its name is unique, and begins its data."""

    shard: str
    number: int
    name: str


class Error(NamedTuple):
    """`code` is empty if no response arrived."""

    code: str
    message: str


@dataclass
class Call:
    """One call of the SDK, with all its retries."""

    client: str
    operation: str
    began: float
    ended: float
    error: Error | None = None
    # The outcome of each record of a put, by its name.
    records: dict[str, Stored | Error] = field(default_factory=dict)
    # Whether the SDK sends the ID by which a node recognizes its retries.
    has_id: bool = True


@dataclass
class Page:
    """A response of GetRecords or an event, for a reader at the sequence number `after`."""

    call: Call
    arrived: float
    shard: str
    after: int
    records: list[Stored]
    lag: int
    # When the previous event of the subscription arrived.
    previous: float = 0


@dataclass
class History:
    """The calls that went through one balancer."""

    calls: list[Call] = field(default_factory=list)
    pages: list[Page] = field(default_factory=list)
    # When each client last had a whole put acknowledged, or received a record.
    served: dict[str, float] = field(default_factory=dict)
