"""Interfaces and file formats that all packages share. Nothing here does I/O."""
