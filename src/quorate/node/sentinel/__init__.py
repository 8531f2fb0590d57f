"""The process of ``quorate sentinel``."""
