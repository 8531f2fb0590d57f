"""The process and its operating system: limits, resource usage, threads and child processes."""
