"""Global transaction ids: ``q.<space>.<time><random><enrollment>.<timeout>``.

An example is ``q.shop.01jde0z3v5zk6y7w8x9a0b1c2d7fq2m9xe.4w8``.

The *space* is the namespace that a group of coordinators shares. Their recovery touches no other spaces. The time and
the timeout give the deadline, after which any process that finds the transaction prepared and undecided may write an
abort decision. The clock affects only when that is tried, never safety.

The time (10 characters) and the random part (16) form a ULID, and the timeout is in milliseconds. The enrollment (8)
ties the transaction to its decision log (``protocol.enrollments``). An id that was made without a coordinator has no
enrollment, and any log may decide it. All parts are in Crockford's base 32. An id has at most 64 bytes, which is the
limit of X/Open XA for a global transaction id.
"""

import re
from functools import lru_cache

from quorate.common.time_units import DAY, MILLISECOND, SECOND
from quorate.errors import UsageError

_DIGITS = "0123456789abcdefghjkmnpqrstvwxyz"
_PAIRS = [high + low for high in _DIGITS for low in _DIGITS]
_VALUES = {digit: value for value, digit in enumerate(_DIGITS)}
SPACE_MAX = 20
_SPACE = re.compile(rf"[a-z0-9_-]{{1,{SPACE_MAX}}}\Z")
NAME_MAX = 40
_NAME = re.compile(rf"[a-z0-9_-]{{1,{NAME_MAX}}}\Z")
_DIGIT = f"[{_DIGITS}]"
_TEXT = re.compile(
    rf"q\.([a-z0-9_-]{{1,{SPACE_MAX}}})\.({_DIGIT}{{10}}){_DIGIT}{{16}}({_DIGIT}{{8}})?\.({_DIGIT}{{1,8}})\Z"
)
TIMEOUT_MAX = 1 * DAY
RANDOM_BITS = 80
ENROLLMENT_BITS = 40


def _encode(number: int, width: int) -> str:
    """Return the lowest ``width`` digits, which must be an even number."""
    return "".join([_PAIRS[number >> shift & 1023] for shift in range(5 * width - 10, -1, -10)])


@lru_cache
def _timeout_text(milliseconds: int) -> str:
    return _encode(milliseconds, 8).lstrip("0")


def _decode(text: str) -> int:
    number = 0
    for digit in text:
        number = number << 5 | _VALUES[digit]
    return number


def check_space(space: str) -> str:
    """Return the name of a space. Raises UsageError unless it has 1 to 20 characters of a-z, 0-9, _ and -."""
    if not _SPACE.match(space):
        raise UsageError(f"{space!r} is not a valid space name, expected 1 to {SPACE_MAX} of a-z, 0-9, _ and -")
    return space


def check_name(name: str) -> str:
    """Return a participant's name. Raises UsageError unless it has 1 to 40 characters of a-z, 0-9, _ and -."""
    if not _NAME.match(name):
        raise UsageError(f"{name!r} is not a valid participant name, expected 1 to {NAME_MAX} of a-z, 0-9, _ and -")
    return name


class Gtid:
    """A parsed global transaction id.

    Attributes:
        text: The id as text.
        space: The space that it belongs to.
        began: The start of the transaction, in seconds since the Unix epoch.
        deadline: The end of its time limit, in seconds since the Unix epoch.
        enrollment: The enrollment of its coordinator, or "".
    """

    def __init__(self, text: str, space: str, began: float, deadline: float, enrollment: str = "") -> None:
        self.text = text
        self.space = space
        self.began = began
        self.deadline = deadline
        self.enrollment = enrollment

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Gtid) and other.text == self.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __str__(self) -> str:
        return self.text

    def __repr__(self) -> str:
        return f"Gtid({self.text!r})"


def new_enrollment(random: int) -> str:
    """Create an enrollment from 40 random bits."""
    return _encode(random, 8)


def new(space: str, now: float, timeout: float, random: int, enrollment: str = "") -> Gtid:
    """Create an id from the Unix time, the timeout in seconds, 80 random bits, and the coordinator's enrollment.

    Raises UsageError if the timeout is out of range.
    """
    if not 0.001 <= timeout <= TIMEOUT_MAX / SECOND:
        raise UsageError(f"a timeout of {timeout:g} s, expected 0.001 to {TIMEOUT_MAX / SECOND:g}")
    began = int(now * 1000)
    lasting = int(timeout * 1000)
    text = f"q.{space}.{_encode(began, 10)}{_encode(random, 16)}{enrollment}.{_timeout_text(lasting)}"
    return Gtid(text, space, began / 1000, (began + lasting) / 1000, enrollment)


def parse(text: str) -> Gtid | None:
    """Parse a global transaction id. Return None if the text is not a valid Quorate id."""
    found = _TEXT.match(text)
    if found is None:
        return None
    space, time, enrollment, timeout = found.groups("")
    began, lasting = _decode(time), _decode(timeout)
    if not 0 < lasting <= TIMEOUT_MAX // MILLISECOND:
        # Reject a timeout that is out of range, because the transaction might never be considered overdue.
        return None
    return Gtid(text, space, began / 1000, (began + lasting) / 1000, enrollment)
