"""The waits of the search, each with its source, and with what goes wrong if it is too short.

The search cannot see a sleeping thread's timer, so it must wait. Unless a constant says otherwise, it is in seconds of
idle time (see ``application.idle``), which a loaded machine does not shorten. A value that is too long only costs time.
"""

from typing import Final

SETTLE: Final = 0.03
"""The silence after a response, if the application has never worked after one. It is two samples of the idle clock, and
covers the 5 ms for which Kafka's producers collect records."""
QUIET_MIN: Final = 0.2
"""The shortest silence after which background work counts as finished, or a competitor as blocked. It is twice the
100 ms after which Kafka's clients and redis-py's lock try again. The sleeps that the recordings show are added."""
SLEEP_MARGIN: Final = 1.25
"""The factor by which a sleep may be longer than the one that was measured. Kafka's clients add 20 % of jitter."""
WOKEN_WITHIN: Final = 0.1
"""If work always continues within this fraction of a poll's interval, something else wakes the app, such as NOTIFY."""
BACKOFF: Final = 0.4
"""The further silence after an error, in which a client reconnects and retries. The first two delays of kazoo and of
librdkafka add up to about 0.3 s. The search could miss the damage of a later retry."""
START_QUIET: Final = 1.2
"""The silence that ends the start of a worker. Celery waits one second for other workers."""
TIMER_WAIT: Final = 5.5
"""The time for which the search watches for polls and for late work. It covers the 5 s after which Kafka's clients
commit their offsets, which is also the polling interval of Chancy and Procrastinate."""
RESPONSE_WAIT: Final = 10.0
"""The time after which a pending request counts as a long poll, such as a standby's wait for a lock. It is well above
PostgreSQL's deadlock_timeout of 1 s, and the 3 s for which Kafka delays a group's first rebalance."""
STALL: Final = 2.0
"""The silence after which the recorder lets the next request pass an open one. It is below the 5 s after which httpx
gives up, as the application's client would if the waiting request is its own. A request that sleeps longer is a gap."""
CALLER_TIMEOUT: Final = 30.0
"""The silence after which an action's caller gives up. It is gunicorn's default timeout."""
PAUSE_MAX: Final = 3.0
"""The real seconds, beyond the apps' sleeps, for which a pause waits for the background work of a competitor that has
ended. The paused request's own deadline is often 10 s, and its expiry would look like a failure caused by the race."""
GRACE_PERIOD: Final = 10.0
"""The time between SIGTERM and SIGKILL, as in ``docker stop``."""
LEASE: Final = 5 * 3600
"""The seconds by which the clocks advance so that leases expire. The longest default that we know is graphile-worker's,
with four hours. Two such steps stay below the 24 hours for which idempotency keys are usually kept."""
SLOW_TIMER: Final = 65.0
"""The longest sleep of a scheduler for which experiments wait in real time. It covers a cron that ticks each minute."""
FAST_CLOCK: Final = 30
"""The speed of the clock that fires slow timers. ``TIMER_WAIT`` then lasts 165 s, which covers the maintenance of
graphile-worker and pg-boss, while a client's usual timeout of 10 s still leaves it a third of a real second."""
