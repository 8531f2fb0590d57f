"""Runs SQL on the application's own connection, for the outbox and for optimistic locking.

An adapter uses only the public API of its driver, and never alters the connection. The driver is recognized by the
names of the connection's classes, so only a driver that the application already uses is imported.

``adapter``
    The interface, and what all drivers have in common.
``drivers``
    Finds the adapter for a connection. To support another driver, write its module and list it there.
``current``
    The record of the open transactions, and of what has been committed.

Prior art: Procrastinate's connectors.
"""
