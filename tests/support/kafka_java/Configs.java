import java.util.List;
import java.util.stream.Collectors;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.Endpoint;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.raft.QuorumConfig;
import org.apache.kafka.storage.internals.log.LogConfig;
import scala.jdk.javaapi.CollectionConverters;

/**
 * Validates configuration files as Apache Kafka does when it starts.
 *
 * Arguments: a directory, and the number of the files 0.properties, 1.properties and so on in it.
 * Standard output: one line for each file, with "refused" and the reason, or with tab-separated results. The last
 * result is the parsed value of the setting that the file names in the key "show".
 */
public class Configs {
    public static void main(String[] arguments) throws Exception {
        for (int i = 0; i < Integer.parseInt(arguments[1]); i++) {
            try {
                System.out.println(describe(Utils.loadProps(arguments[0] + "/" + i + ".properties")));
            } catch (RuntimeException e) {
                System.out.println("refused " + e.toString().replace('\n', ' '));
            }
        }
    }

    private static String describe(java.util.Properties file) {
        KafkaConfig config = KafkaConfig.fromProps(file, false);
        // A starting node evaluates these two as well.
        new LogConfig(config.extractLogConfigMap());
        var voters = QuorumConfig.parseVoterConnections(config.quorumConfig().voters());
        String name = file.getProperty("show");
        var key = KafkaConfig.configDef().configKeys().get(name);
        return String.join("\t",
            String.valueOf(config.nodeId()),
            endpoints(config.listeners()),
            endpoints(config.effectiveAdvertisedBrokerListeners()),
            config.interBrokerListenerName().value(),
            String.join(",", config.logDirs()),
            voters.keySet().stream().sorted().map(String::valueOf).collect(Collectors.joining(",")),
            key == null ? "" : String.valueOf(ConfigDef.convertToString(config.values().get(name), key.type)));
    }

    private static String endpoints(scala.collection.Seq<Endpoint> endpoints) {
        List<Endpoint> list = CollectionConverters.asJava(endpoints);
        return list.stream()
            .map(e -> e.listener() + " " + e.securityProtocol() + " " + (e.host() == null ? "" : e.host()) + " " + e.port())
            .sorted()
            .collect(Collectors.joining(","));
    }
}
