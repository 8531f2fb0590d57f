"""Transactions and producer ids: the coordinator that a broker runs for the partitions of ``__transaction_state`` that it leads, and what partitions' leaders do for it.

====================  ==========================================================================================
module                what it does
====================  ==========================================================================================
``producer_ids``       ids for producers, in blocks from the controllers
``metadata`` ``transitions``  what a transactional id is, and what may become of it, without I/O
``shard``             one partition of ``__transaction_state``: its transactional ids
``coordinator``       InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, EndTxn, DescribeTransactions, ListTransactions
``marker_channel``           brings the end of a transaction to the leaders of its partitions
``write_txn_markers``           there: WriteTxnMarkers
``settings``          what a broker's configuration says of transactions
====================  ==========================================================================================
"""
