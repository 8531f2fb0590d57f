"""What Apache ZooKeeper can be told in zoo.cfg and a Quorate member does not do.

Apache turns every key it does not know itself into the Java property ``zookeeper.<key>``, so the list is the union of
QuorumPeerConfig.parseProperties and of every property that its server reads (3.8, 3.9 and master). A key is listed
without the prefix; both spellings are accepted.

A member starts with a ``WARN`` key, and says what happens instead: the key tunes or adds something that a member can do
without, or a detail of a protection that another key switches on. A ``REFUSE`` key switches a protection on. To start
without that protection would be unsafe, so the member does not start.
"""

from typing import Literal, NamedTuple

from quorate.zookeeper.config.sasl import SASL_PROVIDER

WARN: Literal["warn"] = "warn"
REFUSE: Literal["refuse"] = "refuse"

METRICS_TLS = "metrics are served in plain text; the admin server has them, too, and HTTPS"
NO_HOST_NAMES = "clients are known by their certificates, not by host names"
KERBEROS = "it matters with GSSAPI (Kerberos) only, which is not supported; SASL is done with DIGEST-MD5"
QUORUM_RULE = "only plain majorities are supported, and another quorum rule than its peers' could split the ensemble"

JVM = "there is no Java virtual machine to watch"
PAUSES = "the event loop's pauses are measured every 500 ms, and not logged (jvm_pause_time_ms)"
ONE_THREAD = "one event loop serves all connections"
NO_CACHE = "replies are not cached"
NO_THROTTLE = "connections are bounded by maxClientCnxns, requests by globalOutstandingLimit"
WATCHES = "there is one watch manager, which needs no cleaner"
NO_STATS = "these statistics are not collected"
NODELAY = "TCP_NODELAY is always set"
TEST_ONLY = "it serves Apache's own tests"
NEVER_READ = "guides name it, but no version of ZooKeeper's server reads it"


class Unsupported(NamedTuple):
    """``action`` is WARN or REFUSE unless the value is one of ``harmless`` (lower case): what a member does anyway."""

    action: Literal["warn", "refuse"]
    instead: str
    harmless: tuple[str, ...] = ()


OFF = ("false", "no", "off", "0", "")
ON = ("true",)

UNSUPPORTED: dict[str, Unsupported] = {
    # authentication
    "quorum.auth.kerberos.servicePrincipal": Unsupported(WARN, KERBEROS),
    "ensembleAuthName": Unsupported(WARN, "it matters with an authProvider for it only, which is refused"),
    "letAnySaslUserDoX": Unsupported(WARN, "users who log in by SASL may do what access lists grant them"),
    "requireKerberosConfig": Unsupported(WARN, KERBEROS, OFF),
    "security.auth_to_local": Unsupported(WARN, KERBEROS),
    "server.principal": Unsupported(WARN, KERBEROS),
    "server.realm": Unsupported(WARN, KERBEROS),
    "kerberos.removeHostFromPrincipal": Unsupported(WARN, KERBEROS, OFF),
    "kerberos.removeRealmFromPrincipal": Unsupported(WARN, KERBEROS, OFF),
    "kerberos.canonicalizeHostNames": Unsupported(WARN, KERBEROS, OFF),
    "kerberos.minReLoginTimeMs": Unsupported(WARN, KERBEROS),
    "kinit": Unsupported(WARN, KERBEROS),
    # what guides name and no server reads
    "jaasLoginRenew": Unsupported(WARN, NEVER_READ),
    "requireClientAuthScheme": Unsupported(WARN, NEVER_READ),
    "traceFile": Unsupported(WARN, NEVER_READ),
    "clientCnxnSocket": Unsupported(WARN, NEVER_READ),
    "client.secure": Unsupported(WARN, NEVER_READ),
    "sasl.client": Unsupported(WARN, NEVER_READ),
    "sasl.clientconfig": Unsupported(WARN, NEVER_READ),
    # the schemes that there are
    "DigestAuthenticationProvider.enabled": Unsupported(REFUSE, "the digest scheme cannot be switched off", ON),
    "DigestAuthenticationProvider.digestAlg": Unsupported(
        REFUSE, "digests are SHA1, and other digests would match no access list", ("sha1", "sha-1")
    ),
    "IPAuthenticationProvider.usexforwardedfor": Unsupported(
        REFUSE, "the ip scheme sees the address of the connection, which would be the proxy's", OFF
    ),
    "audit.enable": Unsupported(REFUSE, "there is no audit log yet", OFF),
    "audit.impl.class": Unsupported(WARN, "there is no audit log yet"),
    # the ensemble
    "oraclePath": Unsupported(REFUSE, QUORUM_RULE),
    "multiAddress.enabled": Unsupported(WARN, "a member has one address", OFF),
    "multiAddress.reachabilityCheckEnabled": Unsupported(WARN, "a member has one address", OFF),
    "multiAddress.reachabilityCheckTimeoutMs": Unsupported(WARN, "a member has one address"),
    "reconfigEnabled": Unsupported(
        WARN, "reconfig is refused, and a reconfig by an Apache leader stops this member", OFF
    ),
    "observerMasterPort": Unsupported(WARN, "observers connect to the leader; the port is not opened", ("0",)),
    "observerMaster.sizeLimit": Unsupported(WARN, "observers connect to the leader"),
    "localSessionsEnabled": Unsupported(WARN, "every session is global", OFF),
    "localSessionsUpgradingEnabled": Unsupported(WARN, "every session is global", OFF),
    "readonlymode.enabled": Unsupported(WARN, "a member without a quorum refuses clients; isro is answered", OFF),
    "syncEnabled": Unsupported(WARN, "observers always write their log and snapshots", ON),
    "observer.syncEnabled": Unsupported(WARN, "observers always write their log and snapshots", ON),
    "observer.reconnectDelayMs": Unsupported(
        WARN, "a learner that finds no leader tries again after 20 to 500 ms", ("0",)
    ),
    "observer.election.DelayMs": Unsupported(WARN, "observers look for the leader at once"),
    "cnxTimeout": Unsupported(WARN, "an election connection that takes 5000 ms is given up", ("5000",)),
    "quorumCnxnTimeoutMs": Unsupported(WARN, "TCP reports dead election connections", ("-1",)),
    "electionPortBindRetry": Unsupported(WARN, "a taken port ends the start"),
    "tcpKeepAlive": Unsupported(WARN, "the protocol's own pings find dead peers", OFF),
    "clientTcpKeepAlive": Unsupported(WARN, "session timeouts find dead clients", OFF),
    "quorum.cnxn.threads.size": Unsupported(WARN, ONE_THREAD),
    "fastleader.minNotificationInterval": Unsupported(WARN, "the election's own intervals are used"),
    "fastleader.maxNotificationInterval": Unsupported(WARN, "the election's own intervals are used"),
    "leaderConnectDelayDuringRetryMs": Unsupported(
        WARN, "a learner that finds no leader tries again after 20 to 500 ms"
    ),
    "leader.maxTimeToWaitForEpoch": Unsupported(WARN, "a leader waits initLimit ticks for a quorum", ("-1",)),
    "leader.maxConcurrentSnapSyncs": Unsupported(WARN, "learners are synchronised as they come"),
    "leader.maxConcurrentDiffSyncs": Unsupported(WARN, "learners are synchronised as they come"),
    "leader.maxConcurrentSnapshots": Unsupported(WARN, "learners are synchronised as they come"),
    "leader.maxConcurrentSnapshotTimeout": Unsupported(WARN, "learners are synchronised as they come"),
    "leader.ackLoggingFrequency": Unsupported(WARN, "acknowledgements are not logged"),
    "leader.closeSocketAsync": Unsupported(WARN, "closing never blocks"),
    "learner.closeSocketAsync": Unsupported(WARN, "closing never blocks"),
    "learner.asyncSending": Unsupported(WARN, "sending never blocks"),
    "leader.nodelay": Unsupported(WARN, NODELAY, ON),
    "follower.nodelay": Unsupported(WARN, NODELAY, ON),
    "follower.skipLearnerRequestToNextProcessor": Unsupported(WARN, "requests have one way through a member", OFF),
    "forward_learner_requests_to_commit_processor_disabled": Unsupported(
        WARN, "requests have one way through a member", OFF
    ),
    "forceSnapshotSync": Unsupported(
        WARN, "a learner gets what it misses, as a difference where that is possible", OFF
    ),
    "snapshotSizeFactor": Unsupported(WARN, "learners outside commitLogCount get a snapshot"),
    # requests and connections
    "maxCnxns": Unsupported(WARN, "connections are bounded per address by maxClientCnxns", ("0",)),
    "enableEagerACLCheck": Unsupported(WARN, "access lists of writes are checked by the leader", OFF),
    "flushDelay": Unsupported(WARN, "whatever queued up during a sync goes into the next one", ("0",)),
    "maxWriteQueuePollTime": Unsupported(WARN, "whatever queued up during a sync goes into the next one"),
    "maxBatchSize": Unsupported(WARN, "whatever queued up during a sync goes into the next one"),
    "jute.maxbuffer.extrasize": Unsupported(WARN, "a transaction may be longer than any request"),
    "largeRequestMaxBytes": Unsupported(WARN, NO_THROTTLE),
    "largeRequestThreshold": Unsupported(WARN, NO_THROTTLE, ("-1",)),
    "request_throttle_max_requests": Unsupported(WARN, NO_THROTTLE, ("0",)),
    "request_throttle_stall_time": Unsupported(WARN, NO_THROTTLE),
    "request_throttle_drop_stale": Unsupported(WARN, NO_THROTTLE),
    "request_throttler.shutdownTimeout": Unsupported(WARN, NO_THROTTLE),
    "request_stale_latency_check": Unsupported(WARN, NO_THROTTLE, OFF),
    "request_stale_connection_check": Unsupported(
        WARN, "a request that has arrived is carried out, whether or not its connection still stands", OFF
    ),
    "throttled_op_wait_time": Unsupported(WARN, "no request is failed for having waited", ("0",)),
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
    "closeSessionTxn.enabled": Unsupported(WARN, "closing a session always names its ephemerals", ON),
    "emulate353TTLNodes": Unsupported(WARN, "TTL nodes of 3.5.3 are read as ephemerals", OFF),
    "znode.container.maxPerMinute": Unsupported(WARN, "empty containers are removed as they are found"),
    "znode.container.maxNeverUsedIntervalMs": Unsupported(WARN, "containers that never had a child stay", ("0",)),
    "serializeLastProcessedZxid.enabled": Unsupported(WARN, "snapshots are written as 3.8 writes them", OFF),
    "txnLogSizeLimitInKb": Unsupported(WARN, "a log file ends with a snapshot (snapCount, snapSizeLimitInKb)", ("-1",)),
    "db.autocreate": Unsupported(REFUSE, "a member with an empty data folder would vote as if it had lost nothing", ON),
    # observation
    "admin.httpVersion": Unsupported(WARN, "the admin server speaks HTTP/1.1", ("11",)),
    "admin.rateLimiterIntervalInMS": Unsupported(WARN, "the admin server takes and restores no snapshots"),
    "admin.snapshot.enabled": Unsupported(WARN, "`quorate backup` does it, and the admin server does not", OFF),
    "admin.restore.enabled": Unsupported(WARN, "`quorate restore` does it, and the admin server does not", OFF),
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
        REFUSE, "there is no Java to load the class, and other certificates would count"
    ),
    "crl": Unsupported(REFUSE, "certificates that were revoked would be let in", OFF),
    "ocsp": Unsupported(REFUSE, "certificates that were revoked would be let in", OFF),
    "handshakeDetectionTimeoutMillis": Unsupported(WARN, "a handshake that takes 10000 ms is given up"),
}
RELOADED = "changed key and trust stores are always taken up"

MEMBER_TLS_UNSUPPORTED: dict[str, Unsupported] = {
    **{f"ssl.quorum.{name}": instead for name, instead in _TLS_UNSUPPORTED.items()},
    "sslQuorumReloadCertFiles": Unsupported(WARN, RELOADED, ON),
    "ssl.quorum.allowReverseDnsLookup": Unsupported(WARN, "certificates must name a host of the member list", OFF),
}
"""Keys that matter with sslQuorum only; without it they are warned of."""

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
"""Keys that matter with a secure client port only; without one they are warned of."""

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
    "group.": Unsupported(REFUSE, QUORUM_RULE),
    "weight.": Unsupported(REFUSE, QUORUM_RULE),
    "metricsProvider.https": Unsupported(REFUSE, METRICS_TLS),
    "metricsProvider.ssl.": Unsupported(WARN, METRICS_TLS),
    "metricsProvider.": Unsupported(WARN, "metrics are served over HTTP, at httpHost and httpPort"),
}
"""Families of keys: whatever starts so. The first that fits counts."""


def find_unsupported(key: str) -> Unsupported | None:
    """What becomes of ``key``, or None if Apache does not know it or a member does it."""
    found = UNSUPPORTED.get(key)
    if found is None:
        for prefix, family in UNSUPPORTED_PREFIXES.items():
            if key.startswith(prefix):
                return family
    return found
