import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.List;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryForever;

/** A Curator client with an EnsembleTracker. It reads one command per line, and prints one line for each. */
public class Tracker {
    public static void main(String[] arguments) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.builder()
                .connectString(arguments[0])
                .authorization("digest", arguments[1].getBytes())
                .ensembleTracker(true)
                .retryPolicy(new RetryForever(100))
                .build();
        client.start();
        client.blockUntilConnected();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            List<String> rest = Arrays.asList(words).subList(1, words.length);
            switch (words[0]) {
                case "join" -> client.reconfig().joining(rest).forEnsemble();
                case "create" -> client.create().forPath(words[1]);
                case "servers" -> { }
                default -> throw new IllegalArgumentException(line);
            }
            long session = client.getZookeeperClient().getZooKeeper().getSessionId();
            System.out.println(session + " " + client.getZookeeperClient().getCurrentConnectionString());
        }
        client.close();
    }
}
