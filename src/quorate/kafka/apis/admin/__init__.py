"""What administrators ask a broker for: its settings and those of topics, its log directories, what is stored about clients.

Requests that change the cluster's metadata go to the controllers (``broker.forwarding``); groups have their own (``groups.administration``). Behaviour and texts are those of Kafka's
ConfigHelper, ConfigAdminManager and KafkaApis.
"""
