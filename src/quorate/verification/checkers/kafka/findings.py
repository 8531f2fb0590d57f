"""What was found wrong, by anomaly: thousands of one kind are told by the first few and a number."""

from typing import Final

SHOWN: Final = 10
"""Findings of one kind that are told in full."""


class Findings:
    def __init__(self) -> None:
        self._told: dict[str, list[str]] = {}
        self._more: dict[str, int] = {}

    def add(self, anomaly: str, sentence: str) -> None:
        told = self._told.setdefault(anomaly, [])
        if len(told) < SHOWN:
            told.append(f"{anomaly}: {sentence}")
        else:
            self._more[anomaly] = self._more.get(anomaly, 0) + 1

    def told(self) -> list[str]:
        return [
            sentence
            for anomaly, told in self._told.items()
            for sentence in (*told, *([f"{anomaly}: {self._more[anomaly]:,} more"] if anomaly in self._more else ()))
        ]
