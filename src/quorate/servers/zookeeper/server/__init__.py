"""Client connections, sessions, request processing, and the ensemble member that combines them."""
