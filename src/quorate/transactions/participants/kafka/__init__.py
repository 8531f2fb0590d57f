"""Kafka as a participant. An open Kafka transaction is the prepared branch.

``participant``
    The branch's life cycle: prepare, commit, publishing again after Kafka's timeout, and recovery.
``entries``
    The state of each transactional id, which is kept in the decision log.
``client``
    The requests of a transactional producer.
``events``
    The application's interface, and the partitioner.
"""
