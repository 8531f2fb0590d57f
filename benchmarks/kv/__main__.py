"""The entry point of ``python -m benchmarks.kv``."""

import sys

from benchmarks.kv.run import main

sys.exit(main())
