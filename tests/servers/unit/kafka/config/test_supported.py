"""The page of settings, and the tables from which it and the warnings are made."""

import pytest
from scripts import kafka_settings

from quorate.servers.kafka.apis.admin.config_descriptions import DESCRIPTIONS, describe
from quorate.servers.kafka.config import definitions, groups
from quorate.servers.kafka.config.supported import NO_EFFECT

pytestmark = pytest.mark.slow


def test_every_setting_without_effect_has_a_reason() -> None:
    found = kafka_settings.without_effect()
    assert None not in found
    assert found.keys() == NO_EFFECT.keys()


def test_notes_are_about_supported_settings() -> None:
    assert kafka_settings.NOTES.keys() <= kafka_settings.supported()


def test_description_says_that_a_setting_has_no_effect_exactly_if_the_page_does() -> None:
    tables = (definitions.broker(), definitions.topic(), groups.group(), groups.client_metrics())
    texts = {name: describe(key) for table in tables for name, key in table.items()}
    ignored = {name for names in kafka_settings.without_effect().values() for name in names}
    assert {name for name, text in texts.items() if "no effect here: " in text} == {*ignored, *groups.client_metrics()}
    assert [name for name, text in texts.items() if text.endswith("no effect here.")] == []
    assert DESCRIPTIONS.keys() <= {*texts, *kafka_settings.supported()}
