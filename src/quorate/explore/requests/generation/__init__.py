"""Generates requests for the scenario's ``openapi``, and fills them from the application's own data.

Random values seldom pass business rules. But the search sees the database, so it can copy values that the application
has accepted, create the rows that a request names, and tell whether a request has worked. These guesses only choose
which requests to send, so a wrong one cannot cause a false finding.

- ``openapi`` reads the document, and ``fields`` describes the values that a route takes.
- ``tables`` holds the rows, and ``subjects`` guesses which of them a route's fields name.
- ``known_ids`` remembers the ids in responses, for APIs whose ids are no keys of a table.
- ``values`` builds one request.
- ``strategy`` decides which request to try next.
- ``login`` and ``effects`` tell whether a login is accepted, and whether a request has succeeded.
- ``sender`` passes the requests to the recorder, undoes the harmful ones, and reports the routes that have failed.
"""
