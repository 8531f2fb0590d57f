"""Interfaces and file formats that all packages share. Nothing here does I/O, except to read configuration files."""
