"""The durations for which the search waits, each with the reason for its value.

The search cannot see when a sleeping thread will wake up, so it must wait. Unless stated otherwise, the values are
seconds of idle time (see ``application.idle``), so they also hold on a loaded machine. A value that is too short can
make the search miss work. A value that is too long only makes it slower.
"""

from typing import Final

SETTLE: Final = 0.03
"""The silence to wait for after a response, if the application has never done background work.

It spans two samples of the idle clock, and covers the 5 ms for which Kafka's producers collect records.
"""
QUIET_MIN: Final = 0.2
"""The shortest silence after which background work counts as finished, or a competitor counts as blocked.

It is twice the 100 ms after which Kafka's clients and redis-py's lock try again. The search extends this silence by the
sleeps that it has measured in the recordings.
"""
SLEEP_MARGIN: Final = 1.25
"""The factor by which a sleep may be longer than the one that was measured. Kafka's clients add 20 % of jitter."""
WOKEN_WITHIN: Final = 0.1
"""An app that reacts within this fraction of its polling interval was probably woken, for example by NOTIFY."""
BACKOFF: Final = 0.4
"""The extra silence to wait for after an error, so that a client can reconnect and retry.

The first two retry delays of kazoo and of librdkafka add up to about 0.3 s. The search may miss damage that a later
retry causes.
"""
START_QUIET: Final = 1.2
"""The silence after which a worker's startup counts as finished. Celery waits one second for other workers."""
TIMER_WAIT: Final = 5.5
"""The time for which the search watches for polls and for late work. It covers the 5 s after which Kafka's clients
commit their offsets, which is also the polling interval of Chancy and Procrastinate."""
HEARTBEAT_MAX: Final = 16.0
"""The longest interval of a heartbeat for which the search watches. It covers the 7.5 s of Quartz and the 15 s of
JobRunr."""
RESPONSE_WAIT: Final = 10.0
"""The time after which a pending request counts as a long poll, such as a standby's wait for a lock. It is well above
PostgreSQL's deadlock_timeout of 1 s, and the 3 s for which Kafka delays a group's first rebalance."""
STALL: Final = 2.0
"""The silence after which the recorder stops waiting for an open request, and lets the next one through.

The open request may be waiting for a call that the application has made to itself. The value is therefore below the 5 s
timeout of httpx. A request that sleeps for longer is reported as not tested.
"""
CALLER_TIMEOUT: Final = 30.0
"""The silence after which an action's caller gives up. It is gunicorn's default timeout."""
PAUSE_MAX: Final = 3.0
"""The seconds, idle or not, for which a pause continues after the competitor has ended, besides the apps' sleeps.

This gives the competitor's background work time to run. The value must stay well below the paused request's own
timeout, which is often 10 s, because a timeout would look like a failure caused by the race.
"""
GRACE_PERIOD: Final = 10.0
"""The time between SIGTERM and SIGKILL, as in ``docker stop``."""
LEASE: Final = 5 * 3600
"""The seconds by which the clocks advance so that leases expire.

The longest default lease that we know is that of graphile-worker, which lasts four hours. Even if the clocks advance
twice, less time passes than the 24 hours for which idempotency keys are usually kept.
"""
RETRY_DELAYS: Final = (90, LEASE)
"""The seconds after which a caller retries again, if its immediate retries were refused.

The first outlasts the usual claims on an idempotency key, of 30 or 60 s, but not a login.
"""
EXPIRY_MIN: Final = 600
"""The seconds by which a stored time must be ahead to count as an expiry, and not as the time of the write."""
SLOW_TIMER: Final = 65.0
"""The longest sleep of a scheduler for which experiments wait. It covers a cron that ticks each minute."""
SKIP_MAX: Final = 0.25
"""The longest silence that is skipped in one step.

A step may coincide with bytes that are on their way through a proxy. To the app, it then looks like a delay this long.
"""
SERVER_SKIP_MAX: Final = 0.1
"""The longest step while an app has a long poll or a session, which its server may end this much too late.

Redis is no more punctual in real time, because it looks for expired waits ten times a second.
"""
TIMER_STEP: Final = 2.5
"""The seconds by which running clocks advance at a time to make slow timers fire.

It is below the usual client timeouts, and gives a loop that sleeps for a second at a time more than 60 rounds.
"""
FAST_CLOCK: Final = 30
"""The factor by which the apps' clocks are sped up to make slow timers fire.

The apps then see ``TIMER_WAIT`` as 165 s, which covers the maintenance intervals of graphile-worker and pg-boss. A
typical client timeout of 10 s still lasts a third of a real second.
"""
