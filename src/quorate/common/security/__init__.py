"""Certificates, SASL mechanisms and login configuration. Nothing here does I/O."""
