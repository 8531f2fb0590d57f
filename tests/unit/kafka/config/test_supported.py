"""The page of settings, and the tables from which it and the warnings are made."""

from scripts import kafka_settings

from quorate.kafka.config.supported import NO_EFFECT, NOTES


def test_page_of_settings_is_current() -> None:
    assert kafka_settings.PAGE.read_text(encoding="utf-8") == kafka_settings.page(), "run scripts/kafka_settings.py"


def test_every_setting_without_effect_has_a_reason() -> None:
    found = kafka_settings.without_effect()
    assert found.get("") is None
    assert found.keys() == NO_EFFECT.keys()


def test_notes_are_about_supported_settings() -> None:
    assert NOTES.keys() <= kafka_settings.supported()
