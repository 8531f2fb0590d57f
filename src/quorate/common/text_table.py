"""Plain-text tables for terminal output."""

from collections.abc import Sequence


def table(rows: Sequence[Sequence[str]]) -> str:
    """Format ``rows`` as aligned lines that each end with a newline. The first row is the header."""
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    lines = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]
    return "\n".join(lines) + "\n"
