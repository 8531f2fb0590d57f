"""How the cost of each request, memory, restart time and the longest turn grow with the data of a service."""
