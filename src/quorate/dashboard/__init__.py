"""The web dashboard on a node's HTTP port. It shows the registry's services and the members of every service.

``endpoints``
    routes the dashboard's requests;
``members``
    probes all members, with the service table's probes;
``progress``
    computes each member's epoch and lag from the responses;
``services``
    summarizes the registry's catalog, with blocking queries;
``page.html``
    renders both. It loads no other resources, so it needs no network access beyond this node.
"""
