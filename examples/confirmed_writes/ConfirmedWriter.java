import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.api.sync.RedisCommands;
import java.time.Duration;
import java.util.function.Function;

public final class ConfirmedWriter implements AutoCloseable {
    private final RedisClient client;
    private final Duration timeout;
    private StatefulRedisConnection<String, String> connection;

    /** Takes a URI such as redis-sentinel://host1:26379,host2:26379#mymaster. */
    public static RedisClient createClient(String uri) {
        RedisClient client = RedisClient.create(RedisURI.create(uri));
        client.setOptions(ClientOptions.builder().autoReconnect(false).build());
        return client;
    }

    public ConfirmedWriter(RedisClient client, Duration timeout) {
        if (client.getOptions().isAutoReconnect()) throw new IllegalArgumentException("use createClient");
        this.client = client;
        this.timeout = timeout;
    }

    public synchronized <T> T execute(Function<RedisCommands<String, String>, T> writes) {
        try {
            if (connection == null || !connection.isOpen()) {
                close();
                connection = client.connect();
                connection.setTimeout(timeout.plusSeconds(2));
            }
            RedisCommands<String, String> redis = connection.sync();
            T result = writes.apply(redis);
            redis.publish("quorate:confirm", "");
            if (redis.waitForReplication(1, timeout.toMillis()) < 1) {
                throw new RedisException("no replica acknowledged the write");
            }
            return result;
        } catch (RuntimeException error) {
            close(); // Look up the master again.
            throw error;
        }
    }

    @Override
    public synchronized void close() {
        if (connection != null) connection.close();
        connection = null;
    }
}
