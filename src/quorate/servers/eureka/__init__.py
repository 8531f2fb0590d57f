"""Eureka's REST API on top of the registry, for Eureka clients and for peer Eureka servers.

``endpoints``
    the routes below ``/eureka/``;
``leases``, ``edits``
    the operations on one instance, and the changes that they make to its record;
``statuses``
    Eureka's rules for an instance's status;
``instance_info``, ``registrations``
    conversion from a record to Eureka's ``InstanceInfo``, and back;
``applications``
    the catalog by application, its delta and its hash code;
``response_cache``
    the stale lists of a server without safeguards;
``bodies``, ``xml_codec``
    JSON, XML and gzip;
``replication``, ``peers``
    replication from and to other Eureka servers;
``settings``
    the peers and the safeguards.

Source: Netflix's wiki and the source of eureka-core 2.0.6 for the behavior, and Spring Cloud's server of the same
version for the responses.
"""
