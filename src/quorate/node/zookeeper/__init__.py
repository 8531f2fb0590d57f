"""The process of ``quorate zookeeper``."""
