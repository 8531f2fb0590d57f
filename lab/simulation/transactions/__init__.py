"""The two-phase commit simulation: the production protocol, database adapters and decision log on simulated servers.

The servers reproduce the observed behavior of PostgreSQL, MariaDB and Apache Kafka.

``executor``
    runs flows in virtual time;
``servers``
    the databases, which understand the statements that the adapters send;
``kafka_cluster``, ``kafka_storage``
    the Kafka brokers, which understand the requests that the participant sends;
``kafka_workload``, ``kafka_invariants``
    the events and the consumer, and their checks;
``store``
    the key-value store, as its client sees it;
``processes``
    the coordinators and their workload;
``world``
    the invariants;
``run``, ``options``, ``faults``
    as in the other simulations.

``options`` names the faults. Coordinators die or pause at any step. Servers crash, stop responding or vote no. Requests
fail before or after their effect. The decision log is unavailable, or executes abandoned requests late. Clocks differ,
an operator ends branches by hand, and applications commit a branch themselves. Kafka moves its leaders and
coordinators, aborts transactions, forgets ids, refuses records and rebalances the group.

``empty_log``, ``old_log`` and ``failover`` must be enabled explicitly. With ``failover``, turn off ``skew``,
``by_hand`` and ``ends_itself``, and include Kafka only if the replaced server holds the decision log.

After every step, no branch may be committed without a commit decision, rolled back despite one, or ended twice. A
``read_committed`` consumer must get each event exactly once if the decision is to commit, and otherwise never. Every
loss must be reported. One exception is allowed: a deposed Kafka coordinator may respond as if a new id had expired, and
the outcome may then be reported as unknown.

The model of Kafka does not encode messages, compact logs or replicate.
tests/libraries/compat/transactions/test_database_pitfalls.py shows that the real databases behave as their models do.
"""
