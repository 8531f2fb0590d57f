"""Client connections, request handling and background jobs of a member."""
