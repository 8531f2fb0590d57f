"""The replicated state of one shard."""
