"""The schemas of Kafka's messages and records in all versions, as text tables that ``schema`` parses.

Blank lines separate the messages of a table. A message's first line has its name, its versions, its first flexible
version if any, and for a metadata record its type key. Each further line is a field, indented under its parent::

    name type versions tag ignorable default

- type: ``i8`` to ``i64``, ``u16``, ``f64``, ``bool``, ``uuid``, ``string``, ``bytes``, ``records``, or ``{}`` for a
  structure, whose fields follow. Brackets make it an array.
- versions: ``3+``, ``-12`` or ``7-12``. Without them, the field exists whenever its parent does. A following ``?``
  makes it nullable, and ``?7+`` makes it nullable from that version.
- tag: ``#0`` marks a tagged field with tag 0.
- ignorable: ``~`` lets an encoder drop the field in versions that lack it.
- default: ``=-1`` gives a default other than 0, false or empty.

``scripts/kafka_schemas.py`` generates these modules from the schemas in Kafka's jars (4.4.0).
"""

AREAS = ("data", "groups", "brokers", "topics", "cluster", "transactions", "records", "security", "metadata")
"""The modules that have a ``TABLE``, in search order."""
