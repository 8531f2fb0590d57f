"""Code for ports that several kinds of server use: HTTP, DNS, and the warning about ports without authentication."""
