"""Names and ranks the bug behind a wrong run, and groups such runs into findings. This package does no I/O."""
