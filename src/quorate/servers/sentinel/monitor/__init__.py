"""Failure detection, leader election and failover for the monitored masters."""
