"""The decision logs: ``local`` in a file, ``kv`` in Quorate's replicated store, and ``zookeeper`` in an ensemble."""
