"""The entry point of ``python -m benchmarks.sentinel``."""

import sys

from benchmarks.sentinel.run import main

sys.exit(main())
