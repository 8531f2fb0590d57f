"""The ACL rules of each request."""
