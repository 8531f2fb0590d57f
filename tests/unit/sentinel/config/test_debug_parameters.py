"""The parameters of SENTINEL DEBUG."""

from quorate.sentinel.config.debug_parameters import DebugParameters


def test_parameters_are_set_from_left_to_right() -> None:
    parameters = DebugParameters()
    assert parameters.change(["INFO-period", "100", "ping-period", "0", "ask-period", "5"]) == (
        "ERR Invalid argument '0' for SENTINEL DEBUG 'ping-period'"
    )
    assert (parameters.info_period, parameters.ping_period, parameters.ask_period) == (100, 1000, 1000)
    assert parameters.change(["nonsense", "1"]).startswith("ERR Unknown option")
    assert list(parameters.as_dict())[:2] == ["INFO-PERIOD", "PING-PERIOD"]
    assert len(parameters.as_dict()) == 13
