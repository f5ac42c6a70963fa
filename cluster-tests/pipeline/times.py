"""Times, dates and intervals with known values, as common languages print them."""

from datetime import UTC, datetime, timedelta
from random import Random
from typing import NamedTuple
from zoneinfo import ZoneInfo

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
SECOND = 10**9
MINUTE, HOUR, DAY = 60 * SECOND, 3600 * SECOND, 86_400 * SECOND
REGIONS = ["Etc/UTC", "Europe/Berlin", "America/New_York", "America/St_Johns", "Asia/Kolkata"]
REGIONS += ["Asia/Kathmandu", "America/Sao_Paulo", "Australia/Sydney", "Europe/Moscow"]
# Formats by the nanoseconds in their last digit. A text may be set aside if its format starts with
# "?". {f} is the shortest fraction, {n} has nine digits, and {o} is an offset with a colon.
INSTANTS = {
    1: [
        # Java
        "%FT%T.{n}Z",
        "%F %T.{n}",
        "%FT%T{f}{o}[{region}]",
        "?%F %T{f} {region}",
        # Go
        "%FT%T{f}{o}",
        "%F %T{f} %z %Z",
        "%F %T{f} %z %Z m=+0.000012345",
    ],
    # .NET
    100: ["%FT%T.{n:.7}{o}", "%FT%T.{n:.7}", "%F %T.{n:.7} {o}"],
    # Python
    10**3: ["%F %T.%f", "%F %T.%f{o}", "%FT%T.%f+00:00Z", "{seconds}.%f"],
    10**6: [
        "%FT%T.{n:.3}Z",
        "%FT%T.{n:.3}%z",
        "%F %T,{n:.3}",
        "%d-%b-%Y %T.{n:.3}",
        "%Y%m%d%H%M%S.{n:.3}",
        "?%Y%m%d%H%M%S{n:.3}",
        "?{seconds}{n:.3}",
    ],
    SECOND: [
        # Java
        "%b %-d, %Y %-I:%M:%S %p",
        "%b %-d, %Y, %-I:%M:%S\u202f%p",
        "%-d %b %Y %T GMT",
        "%F %I:%M:%S %p",
        "%F %I:%M:%S %p {o}",
        "?%B %-d, %Y at %-I:%M:%S %p %Z",
        "?%a %b %d %T %Z %Y",
        "?%a %b %d %T GMT{o} %Y",
        # .NET
        "%F %TZ",
        "%A, %B %-d, %Y %-I:%M:%S %p",
        "%A, %d %B %Y %T",
        "?%-m/%-d/%Y %-I:%M:%S %p",
        "?%m/%d/%Y %T {o}",
        "?%d.%m.%Y %T",
        "?/Date({seconds}000)/",
        # Go
        "%Y/%m/%d %T",
        "%a %b %d %T %z %Y",
        "%a, %d %b %Y %T %z",
        "?%a, %d %b %Y %T %Z",
        "?%A, %d-%b-%y %T %Z",
        "?%b %e %T",
        # Python
        "%a %b %e %T %Y",
        "%a %d %b %Y %I:%M:%S %p UTC",
        "%d/%b/%Y:%T %z",
        "%Y%m%dT%H%M%S%z",
        "%Y%m%d%H%M%S",
        "%Y%m%d_%H%M%S",
        "%T %F",
        "?%Y%m%d-%H%M%S",
        "?%F-%T",
        "?%y%m%d%H%M%S",
        "?{seconds}",
        # JavaScript
        "%a %b %d %Y %T GMT%z (Local Standard Time)",
        "%a, %d %b %Y %T GMT",
        "%Y-%-m-%-d %-H:%-M:%-S",
        "?%-m/%-d/%Y, %-I:%M:%S %p",
    ],
    MINUTE: ["%FT%R{o}", "%FT%H%M%z", "%F %R", "%b %e %Y %l:%M%p", "?%Y%m%d%H%M", "?%D %R"],
    HOUR: ["%FT%H", "%F %-I %p"],
}
DATES = ["%F", "%Y%m%d", "%Y/%m/%d", "%Y.%m.%d", "%FZ", "%Y-%j", "%G-W%V-%u", "%b %-d, %Y"]
DATES += ["%a %b %d %Y", "%d-%b-%Y", "%d%b%Y", "%F 12:00:00 AM", "?%m/%d/%Y", "?%d.%m.%Y", "?%D"]
CLOCKS = {
    1: ["%T{f}", "%T.{n}Z"],
    SECOND: ["%T", "%-I:%M:%S %p", "%H%M%S", "T%T"],
    MINUTE: ["%R", "%-I:%M%p"],
}
SPANS = [
    "PT{sign}{hours}H{sign}{m}M{sign}{s}{f}S",  # Java
    "{sign}{d}.{h:02}:{m:02}:{s:02}{f}",  # .NET
    "{sign}{hours:02}:{m:02}:{s:02}{f}",
    "{sign}{hours}h{m}m{s}{f}s",  # Go
    "{python}",
    "{sign}{seconds}{f}",
    "{sign}P{d}DT{h}H{m}M{s}{f}S",  # JavaScript
    "{d} days {h} hours {m} minutes {s}{f} seconds{ago}",
    "?{sign}{hours}h {m}m {s}{f}s",
    "?{sign}{d} {h:02}:{m:02}:{s:02}{f}",
]


class Case(NamedTuple):
    field: str
    form: str
    text: str
    nanos: int


def fraction(nanos: int) -> str:
    return f".{nanos % SECOND:09}".rstrip("0").rstrip(".")


def instant(random: Random, field: str) -> Case:
    forms = {"day": {DAY: DATES}, "clock": CLOCKS}.get(field, INSTANTS | {DAY: DATES})
    tick, form = random.choice([(tick, it) for tick, some in forms.items() for it in some])
    tick = max(tick, random.choice([1, 10**3, 10**6]))
    nanos = random.randrange(2 * 10**17, 2 * 10**18) // tick * tick
    is_local = any(it in form for it in ("%z", "%Z", "{o}", "{region}"))
    region = random.choice(REGIONS) if is_local else "UTC"
    local = (EPOCH + timedelta(microseconds=nanos // 1000)).astimezone(ZoneInfo(region))
    parts = {"f": fraction(nanos), "n": f"{nanos % SECOND:09}", "o": local.isoformat()[-6:]}
    text = local.strftime(form.lstrip("?")).format(region=region, seconds=nanos // SECOND, **parts)
    return Case(field, form, text, nanos % DAY if field == "clock" else nanos)


def span(random: Random) -> Case:
    form, sign = random.choice(SPANS), random.choice(["", "-"])
    tick = random.choice([10**3 if form == "{python}" else 1, 10**3, SECOND, MINUTE])
    size = random.randrange(random.choice([MINUTE, DAY, 400 * DAY])) // tick * tick
    nanos, seconds, hours = -size if sign else size, size // SECOND, size // HOUR
    parts = {"d": hours // 24, "h": hours % 24, "m": seconds // 60 % 60, "s": seconds % 60}
    words = {"sign": sign, "ago": sign and " ago", "python": timedelta(microseconds=nanos // 1000)}
    text = form.lstrip("?").format(hours=hours, seconds=seconds, f=fraction(size), **parts, **words)
    return Case("span", form, text, nanos)


def cases(count: int, fields: list[str]) -> list[Case]:
    random = Random(count)
    chosen = random.choices(["micros", *fields], k=count)
    return [span(random) if it == "span" else instant(random, it) for it in chosen]
