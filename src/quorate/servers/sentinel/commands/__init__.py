"""The handlers of the commands that a sentinel serves."""
