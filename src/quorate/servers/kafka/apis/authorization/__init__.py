"""The ACL rule of each API. ``rules`` has the table, and ``partial`` the building blocks."""
