"""Two-phase commit uses no private attribute of another library, except for those that the documentation lists."""

import re

from tests.support.processes import ROOT


def test_every_private_attribute_is_documented() -> None:
    packages = (ROOT / "src/quorate" / name for name in ("transactions", "sql"))
    source = "".join(path.read_text() for package in packages for path in package.rglob("*.py"))
    used = set(re.findall(r"(?<!self)\.(_[a-z]\w*)", source))
    ours = set(re.findall(r"(?:self\.|def )(_[a-z]\w*)", source)) | {"_replace"}
    documented = set(re.findall(r"`(_\w+)`", (ROOT / "docs/internals/development.md").read_text()))
    assert used - ours <= documented
    assert "__class__ =" not in source
