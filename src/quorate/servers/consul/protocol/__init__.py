"""The errors of Consul's HTTP API, and the decoding of its JSON bodies."""
