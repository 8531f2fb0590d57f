"""Quorate's image and the containers of compose files get the same defaults."""

import pytest

from quorate.common.settings import IgnoredSettings
from quorate.errors import ConfigError
from quorate.servers.kafka.config import variables

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("image_name", ["", "quay.io/debezium/kafka"])
def test_debeziums_variables_select_the_role_and_the_id(image_name: str) -> None:
    image = variables.read({"NODE_ROLE": "controller", "NODE_ID": "4"}, [], IgnoredSettings(), image_name=image_name)
    found = {setting.key: setting.value for setting in image.settings}
    assert (found["process.roles"], found["node.id"]) == ("controller", "4")


def test_an_unknown_role_is_refused() -> None:
    with pytest.raises(ConfigError, match="expected one of combined, broker, controller"):
        variables.read({"NODE_ROLE": "both"}, [], IgnoredSettings(), image_name="debezium/kafka")
