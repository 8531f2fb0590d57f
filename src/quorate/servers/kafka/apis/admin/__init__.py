"""The broker's administrative APIs: configs, ACLs, quotas, credentials and log directories.

Requests that change the cluster's metadata go to the controller (``apis.forwarding``). The administration of groups is
in ``coordinator.group.handlers.admin``. Behaviour and messages are those of Kafka's ``ConfigHelper``,
``ConfigAdminManager`` and ``KafkaApis``.
"""
