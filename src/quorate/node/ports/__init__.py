"""The ports that several processes share: HTTP, DNS, and the warning about those without authentication."""
