"""The findings, grouped by anomaly. Each group reports its first few findings and the number of the others."""

from typing import Final

SHOWN: Final = 10
"""The number of findings per anomaly that are reported in full."""


class Findings:
    """The findings of a check, grouped by anomaly."""

    def __init__(self) -> None:
        self._reported: dict[str, list[str]] = {}
        self._more: dict[str, int] = {}

    def add(self, anomaly: str, sentence: str) -> None:
        reported = self._reported.setdefault(anomaly, [])
        if len(reported) < SHOWN:
            reported.append(f"{anomaly}: {sentence}")
        else:
            self._more[anomaly] = self._more.get(anomaly, 0) + 1

    def reported(self) -> list[str]:
        return [
            sentence
            for anomaly, reported in self._reported.items()
            for sentence in (
                *reported,
                *([f"{anomaly}: {self._more[anomaly]:,} more"] if anomaly in self._more else ()),
            )
        ]
