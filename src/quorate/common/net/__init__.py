"""Connection limits, time slicing and HTTP for all ports. Nothing here does I/O."""
