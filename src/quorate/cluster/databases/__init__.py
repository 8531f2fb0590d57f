"""The wrapper processes that create the data of PostgreSQL and MySQL, and run these servers as members."""
