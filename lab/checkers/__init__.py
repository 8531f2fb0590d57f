"""Operation histories and their checkers, which work for simulated and real systems."""
