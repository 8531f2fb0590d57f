"""Runs SQL on the application's own connection, for the outbox, optimistic locking and two-phase commit.

Each driver has one module, which never alters the connection. It uses only the driver's public API, with the exceptions
that docs/internals/development.md lists. The driver is recognized by the names of the connection's classes, so only a
driver that the application already uses is imported.

``adapter``
    The interface for statements inside the driver's transactions, and what all drivers have in common.
``session``
    The interface through which two-phase commit controls a transaction. ``mysql`` implements it for four drivers.
``drivers``
    Finds the adapter or the session for a connection. To support another driver, write its module and list it there.
``addresses``, ``mysql_tls``, ``aiomysql_tls``
    The settings of the connections that Quorate opens itself.
``versions``
    The format versions of Quorate's tables.
``current``
    The record of the open transactions, and of what has been committed.

Prior art: Procrastinate's connectors.
"""
