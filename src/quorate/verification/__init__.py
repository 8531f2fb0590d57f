"""Operation histories, their checkers, and a state space explorer. The checkers work for simulated and real systems."""
