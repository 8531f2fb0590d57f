"""The parser of zoo.cfg, and a member's typed configuration."""
