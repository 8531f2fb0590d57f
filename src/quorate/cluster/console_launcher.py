"""The console of ``quorate up``, which is started by socket activation.

The supervisor only listens on the console's port. The first connection starts ``quorate ui``, which inherits the socket
and exits when it is idle. So the console costs neither start-up time, CPU nor memory until a browser opens it.
"""

import os
import selectors
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from quorate.cluster import launcher
from quorate.errors import UsageError

USUAL_PORT: Final = 31_100
TOKEN: Final = "QUORATE_CONSOLE_TOKEN"
"""The environment variable with the token that browsers must present."""
_LOG: Final = "console.log"


def listen(host: str, port: int | None) -> socket.socket:
    """Listen on ``port``. Raises UsageError.

    If ``port`` is None, this uses ``USUAL_PORT``, or a free port if ``USUAL_PORT`` is in use.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    if port is None:
        with suppress(OSError):
            return socket.create_server((host, USUAL_PORT), family=family)
    try:
        return socket.create_server((host, port or 0), family=family)
    except (OSError, OverflowError) as error:
        number = getattr(error, "errno", None) or 0
        reason = os.strerror(number).lower() if number > 0 else error
        raise UsageError(f"the console cannot listen on {host}:{port}: {reason}") from None


def new_token() -> str:
    return os.urandom(16).hex()


def url_of(listener: socket.socket, token: str) -> str:
    """Return the address to open in a browser."""
    host, port = listener.getsockname()[:2]
    host = "localhost" if host in ("0.0.0.0", "::") else f"[{host}]" if ":" in host else host
    return f"http://{host}:{port}/" + (f"?token={token}" if token else "")


class ConsoleLauncher:
    """Starts the console when a connection is waiting on ``listener``.

    Args:
        listener: The listening socket.
        data_dir: The cluster's data directory, which gets the console's log.
        faults: Whether the console may inject faults. This is always true if the cluster proxies upstream servers.
            Fault injection requires a token, because a rule can kill the user's processes, and the log shows the
            requests of those processes.
        secured: Whether the cluster requires credentials. The console has them, so it then requires a token.
    """

    def __init__(self, listener: socket.socket, data_dir: str, faults: bool, secured: bool) -> None:
        self._listener = listener
        self._token = new_token() if secured or faults else ""
        self._log = os.path.join(data_dir, _LOG)
        self._options = ["--data-dir", data_dir, "--listen-fd", str(listener.fileno()), "--write"]
        self._options += ["--faults"] * faults
        self._process: subprocess.Popen[bytes] | None = None
        self.url = url_of(listener, self._token)
        variables = {"QUORATE_FAULTS_URL": f"{url_of(listener, '')}ui/faults", "QUORATE_FAULTS_TOKEN": self._token}
        self.faults_api = variables if faults else {}
        """The environment variables that let a test in any language manage fault rules over HTTP."""

    def poll(self, selector: selectors.BaseSelector, preexec: Callable[[], None]) -> None:
        """Register the listening socket with ``selector`` if the console is not running.

        The supervisor calls this each time before it waits on the selector.
        """
        if self._process is not None:
            if (status := self._process.poll()) is None:
                return
            self._process = None
            if status:
                self._reject(f"it ended with status {status}; see {self._log}")
        if self._listener not in selector.get_map():
            selector.register(self._listener, selectors.EVENT_READ, lambda _: self._start(selector, preexec))

    def _start(self, selector: selectors.BaseSelector, preexec: Callable[[], None]) -> None:
        selector.unregister(self._listener)
        try:
            with open(self._log, "ab") as log:
                self._process = subprocess.Popen(
                    launcher.quorate("ui", *self._options),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env={**os.environ, TOKEN: self._token},
                    pass_fds=[self._listener.fileno()],
                    preexec_fn=preexec,
                    process_group=0,
                )
        except OSError as error:
            self._reject(str(error))

    def _reject(self, reason: str) -> None:
        """Close the waiting connections, and report why the console failed.

        Otherwise those connections would trigger endless attempts to start the console.
        """
        self._listener.setblocking(False)
        with suppress(OSError):
            for _ in range(socket.SOMAXCONN):
                self._listener.accept()[0].close()
        with suppress(OSError):
            sys.stderr.write(f"the console failed: {reason}\n")

    def close(self, selector: selectors.BaseSelector) -> None:
        """Stop the console, which has no state to save, and stop listening."""
        if self._listener in selector.get_map():
            selector.unregister(self._listener)
        self._listener.close()
        if self._process is not None:
            self._process.kill()
            self._process.wait()
