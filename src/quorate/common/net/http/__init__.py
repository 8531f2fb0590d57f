"""An HTTP/1.1 server and client (RFC 9112) on top of ``common.environment``."""
