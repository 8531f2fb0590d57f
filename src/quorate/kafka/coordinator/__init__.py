"""What the coordinators of groups and of transactions have in common: each keeps its state in a compacted topic of the brokers' own, and a broker coordinates what
belongs to the partitions that it leads.

====================  ==========================================================================================
module                what it does
====================  ==========================================================================================
``transaction_verification``         which producers may open a transaction in a partition; its leader asks their coordinator
``find_coordinator``           FindCoordinator: which broker coordinates a key; makes the topics at their first use
``shards``           the partitions that this broker leads, each with its state
``loader``           reads such a partition when this broker begins to lead it
``writer``           writes into it
``broker_client``             connections to the other brokers
====================  ==========================================================================================

State changes when the record that says so is committed: what a coordinator tells its clients, its successor reads in the log.
"""
