"""The random operator: a state machine that combines an operator's mistakes, and then repairs the cluster.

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

It stops, wipes, unmounts, restores, copies and reconfigures members, with writes in between. After each step:

- Every acknowledged write is in a file on some volume.
- No member says that such a write does not exist, or serves a write that was sent to a copied cluster.
- A majority with intact disks serves without an operator (``liveness``).
- If ``quorate status`` is green, every member serves all acknowledged writes.
- ``repair`` makes the status green, with the commands that the error messages quote.

The sequences of Kafka and ZooKeeper are also replayed on Apache's servers. The test fails if those keep a write that
ours lose, or recover by themselves where ours need a command. The exception is a quorum that lacks committed entries:
Apache's servers may discard them, whereas our member that has them stops.
"""
