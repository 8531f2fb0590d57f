"""The zoo.cfg keys that Apache ZooKeeper knows and Quorate does not support.

Apache turns every key that its parser does not know into the Java property ``zookeeper.<key>``. So this list covers
both QuorumPeerConfig.parseProperties and every property that the server reads (3.8, 3.9 and 3.10). Keys are listed
without the prefix, but are recognized with or without it.

With a ``WARN`` key, the member starts and says what happens instead. Such a key tunes or adds an optional feature, or a
detail of a protection that another key enables. A ``REFUSE`` key enables a protection. Running without that protection
would be unsafe, so the member does not start.
"""

from typing import Literal, NamedTuple

from quorate.servers.zookeeper.config.sasl import SASL_PROVIDER

WARN: Literal["warn"] = "warn"
REFUSE: Literal["refuse"] = "refuse"

METRICS_TLS = "metrics are served in plain text; the admin server also serves them, and supports HTTPS"
NO_HOST_NAMES = "clients are identified by their certificates, not by host names"
KERBEROS = "it applies only to GSSAPI (Kerberos), which is not supported; SASL uses DIGEST-MD5"
IN_TURN = "a member's addresses are dialled in turn, and a silent connection is replaced"
QUORUM_RULE = "an oracle is not supported, and a quorum rule that differs from the peers' could split the ensemble"

JVM = "there is no Java virtual machine to monitor"
PAUSES = "the event loop's pauses are measured every 500 ms, and not logged (jvm_pause_time_ms)"
ONE_THREAD = "one event loop serves all connections"
NO_CACHE = "replies are not cached"
NO_THROTTLE = "connections are bounded by maxClientCnxns, requests by globalOutstandingLimit"
WATCHES = "there is one watch manager, which needs no cleaner"
NO_STATS = "these statistics are not collected"
NODELAY = "TCP_NODELAY is always set"
TEST_ONLY = "it is only for Apache's own tests"
NEVER_READ = "guides mention it, but no version of ZooKeeper's server reads it"


class Unsupported(NamedTuple):
    """The handling of an unsupported key. ``instead`` describes what Quorate does.

    ``action`` applies unless the lower-case value is in ``harmless``, the values that match Quorate's behaviour.
    """

    action: Literal["warn", "refuse"]
    instead: str
    harmless: tuple[str, ...] = ()


OFF = ("false", "no", "off", "0", "")
ON = ("true",)

UNSUPPORTED: dict[str, Unsupported] = {
    # authentication
    "quorum.auth.kerberos.servicePrincipal": Unsupported(WARN, KERBEROS),
    "ensembleAuthName": Unsupported(WARN, "it applies only with its authProvider, which is refused"),
    "letAnySaslUserDoX": Unsupported(WARN, "users who log in by SASL have the permissions that ACLs grant them"),
    "requireKerberosConfig": Unsupported(WARN, KERBEROS, OFF),
    "security.auth_to_local": Unsupported(WARN, KERBEROS),
    "server.principal": Unsupported(WARN, KERBEROS),
    "server.realm": Unsupported(WARN, KERBEROS),
    "kerberos.removeHostFromPrincipal": Unsupported(WARN, KERBEROS, OFF),
    "kerberos.removeRealmFromPrincipal": Unsupported(WARN, KERBEROS, OFF),
    "kerberos.canonicalizeHostNames": Unsupported(WARN, KERBEROS, OFF),
    "kerberos.minReLoginTimeMs": Unsupported(WARN, KERBEROS),
    "kerberos.shutdownTimeoutMs": Unsupported(WARN, KERBEROS),
    "kinit": Unsupported(WARN, KERBEROS),
    # keys that guides mention but no server reads
    "jaasLoginRenew": Unsupported(WARN, NEVER_READ),
    "requireClientAuthScheme": Unsupported(WARN, NEVER_READ),
    "traceFile": Unsupported(WARN, NEVER_READ),
    "clientCnxnSocket": Unsupported(WARN, NEVER_READ),
    "client.secure": Unsupported(WARN, NEVER_READ),
    "sasl.client": Unsupported(WARN, NEVER_READ),
    "sasl.clientconfig": Unsupported(WARN, NEVER_READ),
    # authentication schemes
    "DigestAuthenticationProvider.enabled": Unsupported(REFUSE, "the digest scheme cannot be switched off", ON),
    "DigestAuthenticationProvider.digestAlg": Unsupported(
        REFUSE, "digests are SHA1, and other digests would match no ACL", ("sha1", "sha-1")
    ),
    "IPAuthenticationProvider.usexforwardedfor": Unsupported(
        REFUSE, "the ip scheme sees the address of the connection, which would be the proxy's", OFF
    ),
    "audit.enable": Unsupported(REFUSE, "there is no audit log yet", OFF),
    "audit.impl.class": Unsupported(WARN, "there is no audit log yet"),
    # the ensemble
    "oraclePath": Unsupported(REFUSE, QUORUM_RULE),
    "multiAddress.reachabilityCheckEnabled": Unsupported(WARN, IN_TURN, OFF),
    "multiAddress.reachabilityCheckTimeoutMs": Unsupported(WARN, IN_TURN),
    "observerMasterPort": Unsupported(WARN, "observers connect to the leader; the port is not opened", ("0",)),
    "observerMaster.sizeLimit": Unsupported(WARN, "observers connect to the leader"),
    "syncEnabled": Unsupported(WARN, "observers always write their log and snapshots", ON),
    "observer.syncEnabled": Unsupported(WARN, "observers always write their log and snapshots", ON),
    "observer.reconnectDelayMs": Unsupported(
        WARN, "a learner that finds no leader tries again after 20 to 500 ms", ("0",)
    ),
    "observer.election.DelayMs": Unsupported(WARN, "observers look for the leader at once"),
    "cnxTimeout": Unsupported(WARN, "an election connection attempt times out after 5000 ms", ("5000",)),
    "quorumCnxnTimeoutMs": Unsupported(WARN, "TCP reports dead election connections", ("-1",)),
    "tcpKeepAlive": Unsupported(WARN, "the protocol's own pings find dead peers", OFF),
    "clientTcpKeepAlive": Unsupported(WARN, "session timeouts find dead clients", OFF),
    "quorum.cnxn.threads.size": Unsupported(WARN, ONE_THREAD),
    "fastleader.minNotificationInterval": Unsupported(WARN, "the election's own intervals are used"),
    "fastleader.maxNotificationInterval": Unsupported(WARN, "the election's own intervals are used"),
    "leaderConnectDelayDuringRetryMs": Unsupported(
        WARN, "a learner that finds no leader tries again after 20 to 500 ms"
    ),
    "leader.maxTimeToWaitForEpoch": Unsupported(WARN, "a leader waits initLimit ticks for a quorum", ("-1",)),
    "leader.maxConcurrentSnapSyncs": Unsupported(WARN, "learners are synchronised without a concurrency limit"),
    "leader.maxConcurrentDiffSyncs": Unsupported(WARN, "learners are synchronised without a concurrency limit"),
    "leader.maxConcurrentSnapshots": Unsupported(WARN, "learners are synchronised without a concurrency limit"),
    "leader.maxConcurrentSnapshotTimeout": Unsupported(WARN, "learners are synchronised without a concurrency limit"),
    "leader.ackLoggingFrequency": Unsupported(WARN, "acknowledgements are not logged"),
    "leader.closeSocketAsync": Unsupported(WARN, "closing never blocks"),
    "learner.closeSocketAsync": Unsupported(WARN, "closing never blocks"),
    "learner.asyncSending": Unsupported(WARN, "sending never blocks"),
    "leader.nodelay": Unsupported(WARN, NODELAY, ON),
    "follower.nodelay": Unsupported(WARN, NODELAY, ON),
    "follower.skipLearnerRequestToNextProcessor": Unsupported(WARN, "there is no chain of request processors", OFF),
    "forward_learner_requests_to_commit_processor_disabled": Unsupported(
        WARN, "there is no chain of request processors", OFF
    ),
    "forceSnapshotSync": Unsupported(WARN, "a learner gets a DIFF whenever that is possible", OFF),
    "snapshotSizeFactor": Unsupported(
        WARN, "a learner gets a snapshot if it is more than commitLogCount transactions behind"
    ),
    # requests and connections
    "maxCnxns": Unsupported(WARN, "connections are bounded per address by maxClientCnxns", ("0",)),
    "enableEagerACLCheck": Unsupported(WARN, "the ACLs of writes are checked by the leader", OFF),
    "flushDelay": Unsupported(WARN, "all writes that queue up during an fsync go into the next one", ("0",)),
    "maxWriteQueuePollTime": Unsupported(WARN, "all writes that queue up during an fsync go into the next one"),
    "maxBatchSize": Unsupported(WARN, "all writes that queue up during an fsync go into the next one"),
    "jute.maxbuffer.extrasize": Unsupported(WARN, "a transaction may exceed jute.maxbuffer by at most 1024 bytes"),
    "largeRequestMaxBytes": Unsupported(WARN, NO_THROTTLE),
    "largeRequestThreshold": Unsupported(WARN, NO_THROTTLE, ("-1",)),
    "request_throttle_max_requests": Unsupported(WARN, NO_THROTTLE, ("0",)),
    "request_throttle_stall_time": Unsupported(WARN, NO_THROTTLE),
    "request_throttle_drop_stale": Unsupported(WARN, NO_THROTTLE),
    "request_throttler.shutdownTimeout": Unsupported(WARN, NO_THROTTLE),
    "request_stale_latency_check": Unsupported(WARN, NO_THROTTLE, OFF),
    "request_stale_connection_check": Unsupported(
        WARN, "a received request is executed even if its connection has closed", OFF
    ),
    "throttled_op_wait_time": Unsupported(WARN, "requests never fail because of their time in a queue", ("0",)),
    "connection_throttle_tokens": Unsupported(WARN, NO_THROTTLE, ("0",)),
    "connection_throttle_fill_time": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_fill_count": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_freeze_time": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_drop_increase": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_drop_decrease": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_decrease_ratio": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_weight_enabled": Unsupported(WARN, NO_THROTTLE, OFF),
    "connection_throttle_global_session_weight": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_local_session_weight": Unsupported(WARN, NO_THROTTLE),
    "connection_throttle_renew_session_weight": Unsupported(WARN, NO_THROTTLE),
    "serverCnxnFactory": Unsupported(WARN, ONE_THREAD),
    "nio.numSelectorThreads": Unsupported(WARN, ONE_THREAD),
    "nio.numWorkerThreads": Unsupported(WARN, ONE_THREAD),
    "nio.directBufferBytes": Unsupported(WARN, ONE_THREAD),
    "nio.shutdownTimeout": Unsupported(WARN, ONE_THREAD),
    "nio.sessionlessCnxnTimeout": Unsupported(
        WARN, "a connection that opens no session is closed after 10000 ms", ("10000",)
    ),
    "netty.advancedFlowControl.enabled": Unsupported(WARN, ONE_THREAD, OFF),
    "netty.server.outstandingHandshake.limit": Unsupported(WARN, ONE_THREAD),
    "netty.server.earlyDropSecureConnectionHandshakes": Unsupported(WARN, ONE_THREAD, OFF),
    "commitProcessor.numWorkerThreads": Unsupported(WARN, ONE_THREAD),
    "commitProcessor.maxReadBatchSize": Unsupported(WARN, ONE_THREAD),
    "commitProcessor.maxCommitBatchSize": Unsupported(WARN, ONE_THREAD),
    "commitProcessor.shutdownTimeout": Unsupported(WARN, ONE_THREAD),
    "intBufferStartingSizeBytes": Unsupported(WARN, "buffers grow as needed"),
    "maxResponseCacheSize": Unsupported(WARN, NO_CACHE, ("0", "-1")),
    "maxGetChildrenResponseCacheSize": Unsupported(WARN, NO_CACHE, ("0", "-1")),
    # watches
    "watchManagerName": Unsupported(WARN, WATCHES),
    "watcherCleanThreadsNum": Unsupported(WARN, WATCHES),
    "watcherCleanThreshold": Unsupported(WARN, WATCHES),
    "watcherCleanIntervalInSeconds": Unsupported(WARN, WATCHES),
    "maxInProcessingDeadWatchers": Unsupported(WARN, WATCHES),
    "bitHashCacheSize": Unsupported(WARN, WATCHES),
    # tree and storage
    "closeSessionTxn.enabled": Unsupported(
        WARN, "a closeSession transaction always lists the session's ephemeral nodes", ON
    ),
    "emulate353TTLNodes": Unsupported(WARN, "TTL nodes of 3.5.3 are read as ephemerals", OFF),
    "znode.container.maxPerMinute": Unsupported(WARN, "empty containers are removed as they are found"),
    "serializeLastProcessedZxid.enabled": Unsupported(WARN, "snapshots always record their last zxid", ON),
    "txnLogSizeLimitInKb": Unsupported(
        WARN, "each snapshot starts a new log file (snapCount, snapSizeLimitInKb)", ("-1",)
    ),
    # monitoring
    "admin.httpVersion": Unsupported(WARN, "the admin server speaks HTTP/1.1", ("11",)),
    "jvm.pause.monitor": Unsupported(WARN, PAUSES, ON),
    "jvm.pause.sleep.time.ms": Unsupported(WARN, PAUSES, ("500",)),
    "jvm.pause.warn-threshold.ms": Unsupported(WARN, PAUSES),
    "jvm.pause.info-threshold.ms": Unsupported(WARN, PAUSES),
    "jmx.log4j.disable": Unsupported(WARN, JVM),
    "jmx.log4j.mbean": Unsupported(WARN, JVM),
    "messageTracker.BufferSize": Unsupported(WARN, NO_STATS),
    "messageTracker.Enabled": Unsupported(WARN, NO_STATS, OFF),
    "pathStats.enabled": Unsupported(WARN, NO_STATS, OFF),
    "pathStats.delay": Unsupported(WARN, NO_STATS),
    "pathStats.initialDelay": Unsupported(WARN, NO_STATS),
    "pathStats.maxDepth": Unsupported(WARN, NO_STATS),
    "pathStats.sampleRate": Unsupported(WARN, NO_STATS),
    "pathStats.slotCapacity": Unsupported(WARN, NO_STATS),
    "pathStats.slotDuration": Unsupported(WARN, NO_STATS),
    "pathStats.topPathMax": Unsupported(WARN, NO_STATS),
    "controllerPort": Unsupported(WARN, TEST_ONLY),
    "testingonly.initialZxid": Unsupported(WARN, TEST_ONLY),
    "test.allowDiscontinuousProposals": Unsupported(WARN, TEST_ONLY, OFF),
}

_TLS_UNSUPPORTED = {
    "context.supplier.class": Unsupported(
        REFUSE, "Quorate cannot load the Java class that decides which certificates to trust"
    ),
    "crl": Unsupported(REFUSE, "revoked certificates would be accepted", OFF),
    "ocsp": Unsupported(REFUSE, "revoked certificates would be accepted", OFF),
    "handshakeDetectionTimeoutMillis": Unsupported(WARN, "a handshake times out after 10000 ms"),
}
RELOADED = "changed key and trust stores are always reloaded"

MEMBER_TLS_UNSUPPORTED: dict[str, Unsupported] = {
    **{f"ssl.quorum.{name}": instead for name, instead in _TLS_UNSUPPORTED.items()},
    "sslQuorumReloadCertFiles": Unsupported(WARN, RELOADED, ON),
    "ssl.quorum.allowReverseDnsLookup": Unsupported(
        WARN, "a member's certificate is checked without reverse lookups", OFF
    ),
}
"""The keys that apply only with sslQuorum. Without it, they cause a warning."""

CLIENT_TLS_UNSUPPORTED: dict[str, Unsupported] = {
    **{f"ssl.{name}": instead for name, instead in _TLS_UNSUPPORTED.items()},
    "client.certReload": Unsupported(WARN, RELOADED, ON),
    "fips-mode": Unsupported(WARN, "OpenSSL's own configuration decides on FIPS", OFF),
    "ssl.authProvider": Unsupported(REFUSE, "certificates are checked by the scheme x509 only", ("x509",)),
    "ssl.clientHostnameVerification": Unsupported(REFUSE, NO_HOST_NAMES, OFF),
    "ssl.hostnameVerification": Unsupported(WARN, NO_HOST_NAMES, (*ON, *OFF)),
    "ssl.allowReverseDnsLookup": Unsupported(WARN, NO_HOST_NAMES, OFF),
    "ssl.sslProvider": Unsupported(WARN, "OpenSSL is used", ("openssl", "openssl_refcnt")),
}
"""The keys that apply only with a secure client port. Without one, they cause a warning."""

X509_PROVIDER = "org.apache.zookeeper.server.auth.X509AuthenticationProvider"

UNSUPPORTED_PREFIXES: dict[str, Unsupported] = {
    "authProvider.": Unsupported(
        REFUSE,
        "only the schemes world, auth, digest, ip, x509, sasl and super are supported",
        (
            X509_PROVIDER.lower(),
            SASL_PROVIDER.lower(),
            "org.apache.zookeeper.server.auth.digestauthenticationprovider",
            "org.apache.zookeeper.server.auth.ipauthenticationprovider",
        ),
    ),
    "metricsProvider.https": Unsupported(REFUSE, METRICS_TLS),
    "metricsProvider.ssl.": Unsupported(WARN, METRICS_TLS),
    "metricsProvider.": Unsupported(WARN, "metrics are served over HTTP, at httpHost and httpPort"),
}
"""Families of keys, by prefix. The first match wins."""


def find_unsupported(key: str) -> Unsupported | None:
    """Return the handling of ``key``, or None if it is supported or unknown to Apache."""
    found = UNSUPPORTED.get(key)
    if found is None:
        for prefix, family in UNSUPPORTED_PREFIXES.items():
            if key.startswith(prefix):
                return family
    return found
