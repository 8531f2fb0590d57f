"""The application's data on each kind of server: how to save it, restore it and read it."""
