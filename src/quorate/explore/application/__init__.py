"""The application under test: its processes and their copies, the proxies around them, and its servers."""
