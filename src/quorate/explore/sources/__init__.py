"""Turns what a project already has into HTTP requests to ``$WEB``, which the recorder then records.

- ``senders`` runs the scenario's sources while they are recorded.
- ``plugins`` redirects the test clients of pytest suites.
- ``openapi`` lets Schemathesis generate requests, ``login`` keeps them logged in, and ``known_ids`` points them at
  existing entries.
- ``har`` repeats a session that a browser has exported.
"""
