"""The ``--strict-config`` option of the commands that read an original server's configuration."""

import argparse


def add_argument(parser: argparse.ArgumentParser) -> None:
    """Add ``--strict-config``, whose value is for ``quorate.common.settings.IgnoredSettings``."""
    parser.add_argument(
        "--strict-config",
        action="store_true",
        help="refuse to start if a setting is unknown or has no effect, instead of logging a warning",
    )
