import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.stream.Collectors;
import org.apache.dubbo.common.URL;
import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.registry.client.DefaultServiceInstance;
import org.apache.dubbo.registry.zookeeper.ZookeeperServiceDiscovery;
import org.apache.dubbo.rpc.model.ApplicationModel;

/** Dubbo's service discovery on the ZooKeeper server in the first argument, behind the line protocol of Discovery. */
public class DubboDiscovery {
    public static void main(String[] arguments) throws Exception {
        ApplicationModel model = ApplicationModel.defaultModel();
        model.getApplicationConfigManager().setApplication(new ApplicationConfig("test"));
        var discovery = new ZookeeperServiceDiscovery(model, URL.valueOf("zookeeper://" + arguments[0] + "?blockUntilConnectedWait=120"));
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        System.out.println("ready");
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            String[] words = line.split(" ");
            String response = "done";
            try {
                if (words[0].equals("register")) {
                    discovery.doRegister(new DefaultServiceInstance(words[1], words[2], Integer.parseInt(words[3]), model));
                } else {
                    response = discovery.getInstances(words[1]).stream().map(instance -> instance.getAddress()).sorted().collect(Collectors.joining(" "));
                }
            } catch (Exception error) {
                response = "failed: " + error.toString().replace('\n', ' ');
            }
            System.out.println(response);
        }
    }
}
