"""The ``/v1/acl`` endpoints, and the store for tokens and policies that are created through them."""
