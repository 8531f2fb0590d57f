"""Consul's HTTP face without any service behind it. A service brings its endpoints, and one router serves those of several.

``http.router``
    finds the endpoint, and answers itself for what does not exist;
``http.parameters``, ``http.go_json``
    queries, durations and JSON bodies, read as Consul reads them;
``http.blocking_query``
    reads that wait for a change;
``http.responses``
    JSON, headers and refusals.

Source: Consul's API documentation and the behaviour of Consul 1.8.7.
"""
