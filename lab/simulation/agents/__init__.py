"""The simulation of Consul agents and their servers."""
