"""The benchmark against Redis Sentinel: failover time, lost writes, and resource usage."""
