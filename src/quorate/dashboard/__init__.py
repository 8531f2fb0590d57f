"""The page for people at a node's HTTP address: the registry's services, and the members of every part of the platform.

``members``
    asks all members how they do, with the questions of the service table;
``progress``
    finds each member's epoch and lag in the answers;
``services``
    the registry's catalogue, in short, for a reader that waits for changes;
``page.html``
    draws both. It loads nothing else, so that it works without any network but this node's.
"""
