"""RESP and Redis's other text formats."""
