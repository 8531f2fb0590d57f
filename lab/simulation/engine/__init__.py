"""The deterministic simulator: virtual time, network and disks, fault injection, batches of seeds, and shrinking."""
