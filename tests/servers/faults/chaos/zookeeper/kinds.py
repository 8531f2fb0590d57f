"""The implementation of each ensemble member, as QUORATE_TEST_KIND selects it."""

import os

from tests.support.ensembles import OURS

KIND = os.environ.get("QUORATE_TEST_KIND", OURS)
KINDS = (KIND.split(",") * 3)[:3]
