"""The entry point of ``python -m benchmarks.registry``."""

import sys

from benchmarks.registry.run import main

sys.exit(main())
