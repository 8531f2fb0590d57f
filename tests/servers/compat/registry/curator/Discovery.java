import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryOneTime;
import org.apache.curator.x.discovery.ServiceCache;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.curator.x.discovery.UriSpec;
import org.springframework.cloud.zookeeper.discovery.ZookeeperInstance;

/**
 * Curator's service discovery behind a line protocol: one command per line, and one response per line.
 * The arguments are the ZooKeeper servers and the payload class, "plain" or "spring".
 */
public class Discovery {
    static <T> void serve(String servers, Class<T> payload) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(servers, 10000, 10000, new RetryOneTime(100));
        client.start();
        ServiceDiscovery<T> discovery = ServiceDiscoveryBuilder.builder(payload).client(client).basePath("/services").build();
        discovery.start();
        Map<String, ServiceCache<T>> caches = new HashMap<>();
        Map<String, ServiceInstance<T>> registered = new HashMap<>();
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        System.out.println("ready");
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            String[] words = line.split(" ");
            String answer = "done";
            try {
                switch (words[0]) {
                    case "register" -> {
                        ServiceInstance<T> instance = ServiceInstance.<T>builder().name(words[1]).id(words[2]).address(words[3])
                                .port(Integer.parseInt(words[4])).uriSpec(new UriSpec("{scheme}://{address}:{port}")).build();
                        registered.put(words[2], instance);
                        discovery.registerService(instance);
                    }
                    case "unregister" -> discovery.unregisterService(registered.remove(words[1]));
                    case "find" -> answer = shown(discovery.queryForInstances(words[1]));
                    case "metadata" -> answer = discovery.queryForInstances(words[1]).stream()
                            .map(instance -> ((ZookeeperInstance) instance.getPayload()).getMetadata().toString()).sorted().collect(Collectors.joining(" "));
                    case "names" -> answer = discovery.queryForNames().stream().sorted().collect(Collectors.joining(" "));
                    case "cached" -> {
                        if (!caches.containsKey(words[1])) {
                            caches.put(words[1], discovery.serviceCacheBuilder().name(words[1]).build());
                            caches.get(words[1]).start();
                        }
                        answer = shown(caches.get(words[1]).getInstances());
                    }
                    default -> answer = "unknown command";
                }
            } catch (Exception error) {
                answer = "failed: " + error;
            }
            System.out.println(answer);
        }
        discovery.close();
        client.close();
    }

    static <T> String shown(Collection<ServiceInstance<T>> found) {
        return found.stream().map(instance -> instance.getId() + "=" + instance.buildUriSpec()).sorted().collect(Collectors.joining(" "));
    }

    public static void main(String[] arguments) throws Exception {
        if (arguments[1].equals("spring")) {
            serve(arguments[0], ZookeeperInstance.class);
        } else {
            serve(arguments[0], Void.class);
        }
    }
}
