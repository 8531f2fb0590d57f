from pathlib import Path

import pytest


@pytest.fixture
def build_folder(request: pytest.FixtureRequest) -> Path:
    folder = request.config.rootpath / "build"
    folder.mkdir(exist_ok=True)
    return folder
