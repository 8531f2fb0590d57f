"""The random operator (docs/internals/verification/operator-matrix.md).

::

    driver      what the operator needs of a service, in real or in virtual time
    volumes     the folders of the members, and which items their files contain
    model       the steps, the invariants, and the repair by following the messages
    virtual     the same processes and ports in virtual time
    clusters    the clusters by name
    machine     the Hypothesis state machine that chooses the steps
    deployment  the base of the operators of whole deployments: datacenter and up_folder
    system      processes, ports and slow links
    servers     the base of the drivers: store, kafka, zookeeper and consul
"""
