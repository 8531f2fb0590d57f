"""Finds the real Consul program. The version is 1.8.7, the last that Debian packaged."""

import os
import shutil

from tests.support.processes import ROOT

PROGRAM = ROOT / ".deps" / "consul" / "usr" / "bin" / "consul"
SESSION_TTL_MIN = "1s"


def program() -> str:
    return str(PROGRAM) if os.access(PROGRAM, os.X_OK) else shutil.which("consul") or ""


def why_no_consul() -> str:
    return "" if program() else "Consul is not installed"
