"""A node's Prometheus metrics: the values of the Apache Kafka JMX beans that dashboards and alerts use.

The names and labels are those that the Prometheus JMX exporter produces with the most common rules: Strimzi's, and the
exporter's own example ``kafka-2_0_0.yml``. So dashboards for Apache Kafka work unchanged. A summary's ``_sum`` is an
addition that Kafka does not have.

``endpoint`` serves scrapes, and ``broker`` and ``controller`` collect the values.
"""
