"""The benchmark of the service registry against Consul and Eureka: ``python -m benchmarks.registry``."""
