"""A Eureka server. Unlike ZooKeeper and Consul, it stays available without a majority, and converges afterwards.

``server``
    one server, with all of the following;
``endpoints``
    the routes below ``/eureka/``;
``operations``, ``edits``
    the operations on one instance, and the changes that they make to its record;
``leases``, ``self_preservation``
    the instances in memory, and their expiry;
``statuses``
    Eureka's rules for an instance's status;
``instance_info``, ``registrations``
    conversion from a record to Eureka's ``InstanceInfo``, and back;
``applications``
    the instances by application, its delta and its hash code;
``response_cache``
    the stale lists of a server without safeguards;
``bodies``, ``xml_codec``
    JSON, XML and gzip;
``replication``, ``peers``, ``replication_queue``
    replication from and to other Eureka servers;
``bridge``
    the exchange with the catalog, in a Consul server;
``settings``, ``config``, ``spring``
    a server's settings, and their source in Spring Boot's properties.

Source: Netflix's wiki and the source of eureka-core 2.0.6 for the behavior, and Spring Cloud's server of the same
version for the responses.
"""
