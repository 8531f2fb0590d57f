import java.io.FileWriter;
import java.util.Arrays;
import java.util.stream.Collectors;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.exceptions.JedisException;

/**
 * Writes new keys through Jedis, and logs the number and time of each acknowledged write.
 * Arguments: OUT PREFIX HOST:PORT,HOST:PORT
 */
public class Writer {
    public static void main(String[] arguments) throws Exception {
        var sentinels = Arrays.stream(arguments[2].split(",")).map(HostAndPort::from).collect(Collectors.toSet());
        try (var out = new FileWriter(arguments[0], true);
                var client = RedisSentinelClient.builder().masterName("mymaster").sentinels(sentinels).build()) {
            for (int number = 0; ; number++) {
                try {
                    client.set(arguments[1] + number, "x");
                } catch (JedisException error) {
                    Thread.sleep(4);
                    continue;
                }
                out.write(number + " " + System.currentTimeMillis() / 1000.0 + "\n");
                out.flush();
                Thread.sleep(1);
            }
        }
    }
}
