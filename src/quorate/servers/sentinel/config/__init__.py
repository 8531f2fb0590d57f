"""The parser and writer of sentinel.conf, and the typed configuration."""
