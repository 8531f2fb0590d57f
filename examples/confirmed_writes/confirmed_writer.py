from redis import RedisError, Sentinel
from redis.backoff import NoBackoff
from redis.retry import Retry


class ConfirmedWriter:
    def __init__(self, sentinels, name, timeout):
        # A retry would send the whole pipeline again, and could apply a write twice.
        options = {"socket_timeout": timeout + 2, "retry": Retry(NoBackoff(), 0)}
        self.master = Sentinel(sentinels, socket_timeout=2).master_for(name, **options)
        self.timeout_ms = max(1, round(timeout * 1000))

    def execute(self, *commands):
        pipeline = self.master.pipeline(transaction=False)  # The default would put WAIT inside MULTI.
        for command in commands:
            pipeline.execute_command(*command)
        *replies, _, replicas = pipeline.publish("quorate:confirm", "").wait(1, self.timeout_ms).execute()
        if replicas < 1:
            self.master.connection_pool.disconnect(inuse_connections=False)  # Look up the master again.
            raise RedisError("no replica acknowledged the write")
        return replies
