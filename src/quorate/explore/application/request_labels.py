"""Decides which of two concurrent requests has sent a statement. Only the reports depend on that.

If a web app has two copies, each copy handles one of the requests. With one copy, whatever is sent during a pause
belongs to the request that is not paused. After the pause, a connection belongs to the request that has used it last.
"""

from string import ascii_uppercase


class RequestLabels:
    """Labels the requests of one run with A, B, C and so on."""

    def __init__(self) -> None:
        self._started = 0
        self._open: dict[int, str] = {}
        """The label of the running request at each entrance."""
        self._owners: dict[object, str] = {}
        self._apps_with_two_copies: set[str] = set()

    def start(self, entrance: int) -> str:
        self._open[entrance] = ascii_uppercase[self._started % len(ascii_uppercase)]
        self._started += 1
        return self._open[entrance]

    def end(self, entrance: int) -> str:
        return self._open.pop(entrance, "")

    def sender(self, app: str, connection: object, *, is_second_copy: bool, paused: str) -> str:
        """Return the label of the request for which a web app uses a connection. It is empty if that is unknown."""
        running = [label for label in self._open.values() if label != paused] or list(self._open.values())
        if is_second_copy:
            self._apps_with_two_copies.add(app)
        if app in self._apps_with_two_copies:
            label = self._open.get(int(is_second_copy), "")
        elif len(running) == 1:
            label = running[0]
        else:
            label = self._owners.get(connection, "")
        if connection is not None:
            self._owners[connection] = label
        return label if label in self._open.values() else ""
