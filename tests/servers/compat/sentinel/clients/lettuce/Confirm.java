import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.api.sync.RedisCommands;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Runs the requests of test_confirmed_writes.py with Lettuce. The test copies ConfirmedWriter.java from the
 * documentation. Argument: HOST:PORT
 */
public class Confirm {
    static final Map<String, RedisCommands<String, String>> connections = new ConcurrentHashMap<>();
    static final Map<String, ConfirmedWriter> writers = new ConcurrentHashMap<>();
    static RedisClient defaultClient;
    static RedisClient recipeClient;

    static Object run(String name, long timeoutMs, String form, String key) {
        if (form.equals("write") || form.equals("wait")) {
            var redis = connections.computeIfAbsent(name, absent -> defaultClient.connect().sync());
            return form.equals("write") ? redis.sadd(key, "x") : redis.waitForReplication(1, timeoutMs);
        }
        var writer = writers.computeIfAbsent(
                name, absent -> new ConfirmedWriter(recipeClient, Duration.ofMillis(timeoutMs)));
        if (form.equals("transaction")) {
            return writer.execute(redis -> {
                redis.multi();
                redis.sadd(key, "x");
                return redis.exec();
            });
        }
        return writer.execute(redis -> redis.sadd(key, "x"));
    }

    public static void main(String[] arguments) throws Exception {
        // The default timeout of a minute could end a WAIT before a slow failover does.
        defaultClient = RedisClient.create("redis-sentinel://" + arguments[0] + "?timeout=10m#mymaster");
        recipeClient = ConfirmedWriter.createClient("redis-sentinel://" + arguments[0] + "#mymaster");
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> new Thread(() -> {
            var words = line.split(" ");
            try {
                System.out.println(words[0] + " ok " + run(words[1], Long.parseLong(words[2]), words[3], words[4]));
            } catch (RedisException error) {
                System.out.println(words[0] + " error " + error);
            }
        }).start());
        System.exit(0);
    }
}
