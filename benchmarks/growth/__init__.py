"""How memory, restart time and the longest turn of the event loop grow with the size of a service."""
