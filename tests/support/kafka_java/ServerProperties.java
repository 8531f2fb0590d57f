import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import kafka.docker.KafkaDockerWrapper$;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.utils.Utils;
import scala.jdk.javaapi.CollectionConverters;

/** Prints whether Apache Kafka accepts a server.properties, or writes one from variables as its image does. */
public class ServerProperties {
    /** Arguments: "check FILE", or "write FILE VARIABLES", a file of NAME=VALUE entries that end in a null byte. */
    public static void main(String[] arguments) throws Exception {
        if (arguments[0].equals("check")) {
            try {
                KafkaConfig.fromProps(Utils.loadProps(arguments[1]), false);
                System.out.println("accepted");
            } catch (RuntimeException e) {
                System.out.println("refused: " + e);
            }
            return;
        }
        Map<String, String> variables = new HashMap<>();
        for (String entry : Files.readString(Path.of(arguments[2])).split("\0")) {
            String[] parts = entry.split("=", 2);
            variables.put(parts[0], parts[1]);
        }
        var environment = scala.collection.immutable.Map.from(CollectionConverters.asScala(variables));
        Files.writeString(Path.of(arguments[1]), KafkaDockerWrapper$.MODULE$.getServerConfigsFromEnv(environment).mkString("\n"));
    }
}
