"""Runs the conformance kit on the participant in folder.py. See docs/internals/extending.md."""

import shutil
import tempfile
from pathlib import Path

from folder import Folder

from lab.checkers.conformance import Conformance, Harness


class FolderHarness(Harness):
    def open(self):
        self.root = Path(tempfile.mkdtemp())
        self.branches = {}
        Folder.create(self.root)

    def close(self):
        shutil.rmtree(self.root)

    def participant(self, name):
        """Create the participant as another process would."""
        return Folder(name, self.root)

    def work(self, participant, branch, key):
        """Write something under the key. Begin the branch first if it is new."""
        if branch not in self.branches:
            self.branches[branch] = participant.begin(branch)
        self.branches[branch].write(key, b"data")

    def seen(self, key):
        """Return how many times that write is visible to all clients."""
        return int((self.root / key).exists())

    def restart(self):
        """Kill your server here, and start it again. A directory has no server."""


class TestFolder(Conformance):  # pytest finds a test for each rule.
    harness = FolderHarness


class TestFolderOnAnEventLoop(TestFolder):
    asynchronous = True
