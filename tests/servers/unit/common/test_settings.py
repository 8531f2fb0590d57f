"""The warnings and errors for settings that a server ignores."""

import pytest

from quorate.common.settings import IgnoredSettings, Setting, from_properties
from quorate.errors import ConfigError

KNOWN = ("tickTime", "dataDir")


def test_an_unknown_key_is_reported_with_its_origin_and_the_closest_key() -> None:
    ignored = IgnoredSettings()
    for setting in (*from_properties("# comment\nticktme=secret", "zoo.cfg"), Setting("color", "secret", "ZOO_COLOR")):
        ignored.add_unknown(setting, KNOWN)
    assert ignored.warnings == [
        "zoo.cfg:2: ticktme: unknown setting, which has no effect; did you mean tickTime?",
        "ZOO_COLOR: color: unknown setting, which has no effect",
    ]


def test_strict_mode_refuses_an_ignored_setting() -> None:
    with pytest.raises(ConfigError, match=r"^--override: a: has no effect \(refused because of --strict-config\)$"):
        IgnoredSettings(strict=True).add(Setting("a", "1", "--override"), "has no effect")


@pytest.mark.parametrize("line", ["secret", "secret==", "secret" * 10 + " more"])
def test_a_stray_line_of_a_secret_is_not_shown(line: str) -> None:
    ignored = IgnoredSettings()
    ignored.add_unknown(from_properties(line, "file")[0], KNOWN)
    assert ignored.warnings == ["file:1: (not shown): unknown setting, which has no effect"]
