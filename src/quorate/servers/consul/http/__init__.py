"""The conventions of Consul's HTTP API: routing, parameters, responses and blocking queries."""
