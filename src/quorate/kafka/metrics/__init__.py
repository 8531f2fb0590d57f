"""What a node shows to Prometheus: the numbers of Apache Kafka's JMX beans that dashboards and alerts are made of.

Names and labels are those that Prometheus' JMX exporter gives them with the rules that most clusters have: Strimzi's, and the exporter's own example
``kafka-2_0_0.yml``. So dashboards made for Apache Kafka work unchanged. The one number that Kafka does not have is a summary's ``_sum``.

``endpoint`` answers scrapes, ``broker`` and ``controller`` read the numbers, ``common.metrics`` is the text format.
"""
