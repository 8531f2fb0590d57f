"""The entry point of ``python -m benchmarks.outbox``."""

import sys

from benchmarks.outbox.run import main

sys.exit(main())
