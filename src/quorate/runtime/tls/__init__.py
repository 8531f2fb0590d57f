"""TLS contexts and Java key stores. The encrypted stream is in ``runtime.net.tls_stream``."""
