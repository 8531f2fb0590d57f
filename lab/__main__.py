"""The entry point of ``python -m lab``. Its errors and exit statuses are those of ``quorate``."""

import sys

from quorate.cli import interrupts

interrupts.end_at_once()

from lab.commands import main  # noqa: E402

sys.exit(main(sys.argv[1:]))
