"""Every Kafka setting that is listed as supported has a test of its effect. ``inventory`` explains how to mark one."""

from tests.servers.compat.kafka.settings.inventory import untested


def test_every_supported_setting_is_tested_on_both_topologies() -> None:
    assert untested() == []
