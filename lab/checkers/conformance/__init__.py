"""A test kit for your own participants. It checks every rule that the protocol relies on.

Example::

    from lab.checkers.conformance import Conformance, Harness

    class Mine(Harness):
        def participant(self, name): ...
        def work(self, participant, branch, key): ...
        def seen(self, key): ...
        def restart(self): ...

    class TestMine(Conformance):
        harness = Mine

    class TestMineOnAnEventLoop(TestMine):
        asynchronous = True

pytest finds one test for each rule. Without pytest, ``broken(Mine)`` returns the rules that fail. A rule is skipped
(``unittest.SkipTest``) if it needs an optional method that the harness or the participant does not have.

``harness``
    The interface through which the kit controls your system.
``rules``
    The rules, each with its reason.
``checks``
    The helpers that the rules use.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar
from unittest import SkipTest

from lab.checkers.conformance.checks import BrokenRuleError, Check, CheckFailedError
from lab.checkers.conformance.harness import Harness
from lab.checkers.conformance.rules import RULES, Rule
from quorate.errors import UsageError

__all__ = ["RULES", "BrokenRuleError", "Conformance", "Harness", "Rule", "broken", "hold"]


def hold(rule: Rule, make: Callable[[], Harness], asynchronous: bool = False) -> None:
    """Check one rule on a fresh system.

    Args:
        rule: One of ``RULES``.
        make: Creates the harness, for example a subclass of ``Harness``.
        asynchronous: If true, the participant runs on an event loop.

    Raises:
        BrokenRuleError: The participant violates the rule.
        unittest.SkipTest: The rule needs an optional method that is missing.
    """
    harness = make()
    if lacking := rule.lacking(type(harness)):
        raise SkipTest(f"the harness has no {', '.join(lacking)}")
    check = Check(harness, asynchronous)
    try:
        try:
            check.do("open")
            rule.check(check)
        finally:
            check.close()
    except SkipTest:
        raise
    except CheckFailedError as found:
        raise BrokenRuleError(rule.name, str(found), rule.why) from found.__cause__
    except Exception as error:
        raise BrokenRuleError(rule.name, f"{type(error).__name__}: {error}", rule.why) from error


def broken(make: Callable[[], Harness], asynchronous: bool = False) -> dict[str, BrokenRuleError]:
    """Check all rules, and return the errors of those that fail, by rule name. The arguments are those of ``hold``."""
    found = {}
    for rule in RULES:
        try:
            hold(rule, make, asynchronous)
        except BrokenRuleError as error:
            found[rule.name] = error
        except SkipTest:
            continue
    return found


class Conformance:
    """The base class of a test suite with one test for each rule.

    Attributes:
        harness: A subclass of ``Harness``, or any callable that returns a harness. It is called once for each test.
        asynchronous: If true, the participant runs on an event loop.
    """

    harness: ClassVar[Callable[[], Harness]]
    asynchronous: ClassVar[bool] = False
    without: ClassVar[Sequence[str]] = ()
    """The names of rules to leave out. They get no tests, not even skipped ones."""

    def __init_subclass__(cls) -> None:
        for name in cls.without:
            if not hasattr(Conformance, f"test_{name}"):
                raise UsageError(f"{cls.__name__}: there is no rule {name!r}")
            setattr(cls, f"test_{name}", None)

    def make(self) -> Harness:
        """Create the harness of one test. Override it if the harness needs arguments."""
        return type(self).harness()


def _test(rule: Rule) -> Callable[[Conformance], None]:
    def test(self: Conformance) -> None:
        hold(rule, self.make, type(self).asynchronous)

    test.__name__ = f"test_{rule.name}"
    test.__qualname__ = f"Conformance.{test.__name__}"
    test.__doc__ = rule.why
    return test


for _rule in RULES:
    setattr(Conformance, f"test_{_rule.name}", _test(_rule))
