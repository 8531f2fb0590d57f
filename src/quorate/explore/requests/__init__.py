"""Obtains HTTP requests from what a project already has, and records them. See docs/search/requests.md.

Each request is replayed on a snapshot of the data from just before it. That snapshot contains the request's session and
rows, so the search does not need to understand cookies, CSRF tokens or ids.

This package uses these terms, in addition to those of ``quorate.explore``:

- A **route** is a method and a path without ids, such as ``PUT /notes/{id}``.
- A **request kind** is a group of requests that have the same route and make the same writes.
- A **sample** is one recorded request of a kind, together with its snapshot.
- A **pair** is two requests to race. The **host** provides the snapshot, and the **guest** is adapted to run on it.
- A statement is **ambient** if most requests send it, such as the query that checks the login.

The modules are:

- ``recorder`` passes one request at a time to the application, and saves the data before each.
- ``changes`` finds what a request has changed, and ``kinds`` groups the requests into kinds.
- ``references`` finds the rows that a request names, and ``pairs`` points a guest at the rows of a host.
- ``archive`` saves the recording in a file, for later replays.
- ``senders`` runs the scenario's sources while they are recorded.
- ``plugins`` redirects the test clients of pytest suites.
- ``generation`` fills requests for an OpenAPI document from the application's data.
- ``har`` repeats a session that a browser has exported, and ``forms`` encodes the bodies of forms.
- ``evidence`` shows responses in error messages.
"""
