"""Eureka's REST API over the registry: Eureka clients, and Eureka servers that replicate to us, find what they know.

``endpoints``
    the endpoints below ``/eureka/``;
``leases``, ``edits``
    calls on one instance, and what they make of its record;
``statuses``
    Eureka's rules on who decides an instance's status;
``instance_info``, ``registrations``
    records in Eureka's words, and a client's words as a record;
``applications``
    the catalogue by application, its recent changes and its hash code;
``bodies``, ``xml_codec``
    JSON, XML, gzip;
``replication``, ``peers``
    what other Eureka servers tell us, and what we tell them;
``settings``
    the table of a node's file.

Source: Netflix's wiki and source of eureka-core 2.0.6 for the behaviour, Spring Cloud's server of the same version for the answers.
"""
