"""The entry point of ``python -m benchmarks.transactions``."""

import sys

from benchmarks.transactions.run import main

sys.exit(main())
