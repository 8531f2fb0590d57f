"""The search for consistency bugs: a passing test runs again with one fault at each request (explore.md)."""
