"""A virtual disk with every crash behavior that POSIX allows.

``device``
    a process's disk: batches, completions, crashes during a batch, failing syncs;
``files``
    the state that outlives processes: names and contents, power loss, full disks, bit flips;
``content``
    one file's bytes, with an undo log of unsynced changes;
``power_loss``
    the choice of the unsynced changes that survive a power loss;
``volumes``
    all disks of one member, and the faults that the nemesis injects into them.
"""
