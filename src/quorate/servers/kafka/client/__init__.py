"""The client side of a connection, which nodes, tools and libraries share: pipelining, SASL and the retry rules."""
