"""The rules for which replica may be promoted, and which server may be made a replica."""
