"""The entry point of ``python -m benchmarks.zookeeper``."""

import sys

from benchmarks.zookeeper.run import main

sys.exit(main())
