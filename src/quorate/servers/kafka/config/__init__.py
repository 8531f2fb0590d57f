"""Kafka's configuration: ``server.properties``, and the types and defaults of broker, topic and group settings.

The ``*_table.py`` files already define all of Kafka's settings. Do not edit them: ``scripts/KafkaSettings.java``
generates them. To add support for a setting:

1. Add its name to ``SUPPORTED_SETTINGS`` in ``supported.py``. For a topic setting, add its broker synonyms, which
   follow ``<`` in ``topic_table.py``.
2. Read a broker setting with ``ServerConfig.get``. For a topic setting, add a field to ``LogConfig`` in
   ``kafka/log/settings.py``, or to ``ReplicationSettings``; ``topic_configs.py`` builds both.
3. Mark a test of its effect with ``pytest.mark.setting``, and run ``python -m scripts.settings_reference``.

A numeric broker setting that only Quorate has goes into ``QUORATE_NUMERIC_SETTINGS`` in ``server.py`` instead, with
a ``#:`` comment that describes it in the manual.
"""
