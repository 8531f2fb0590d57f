"""The entry point of ``python -m benchmarks.kafka``."""

import sys

from benchmarks.kafka.run import main

sys.exit(main())
