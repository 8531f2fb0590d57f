"""The parameters of SENTINEL DEBUG."""

import pytest

from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.protocol.resp import CommandError

pytestmark = pytest.mark.slow


def test_parameters_are_set_from_left_to_right() -> None:
    parameters = DebugParameters()
    with pytest.raises(CommandError, match=r"^ERR Invalid argument '0' for SENTINEL DEBUG 'ping-period'$"):
        parameters.change(["INFO-period", "100", "ping-period", "0", "ask-period", "5"])
    assert (parameters.info_period, parameters.ping_period, parameters.ask_period) == (100, 1000, 1000)
    for arguments in (["nonsense", "1"], ["info-period"]):
        with pytest.raises(CommandError, match=r"^ERR Unknown option"):
            parameters.change(arguments)
    assert list(parameters.as_dict())[:2] == ["INFO-PERIOD", "PING-PERIOD"]
    assert len(parameters.as_dict()) == 13
