package discovery;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.stream.Collectors;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.client.discovery.DiscoveryClient;

/** Spring Cloud's Eureka client. For each service name on stdin, it prints the instances' URIs on one line. */
@EnableAutoConfiguration
public class Discovery {
    public static void main(String[] arguments) throws Exception {
        try (var context = SpringApplication.run(Discovery.class, arguments)) {
            var client = context.getBean("discoveryClient", DiscoveryClient.class);
            System.out.println("ready");
            var input = new BufferedReader(new InputStreamReader(System.in));
            for (String name; (name = input.readLine()) != null; ) {
                System.out.println(client.getInstances(name).stream()
                        .map(instance -> instance.getUri().toString()).sorted().collect(Collectors.joining(" ")));
            }
        }
    }
}
