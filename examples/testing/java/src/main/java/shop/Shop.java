package shop;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.kafka.core.KafkaTemplate;

/** The application under test. It publishes orders to Kafka. */
@SpringBootApplication
public class Shop {
    private final KafkaTemplate<String, String> kafka;

    Shop(KafkaTemplate<String, String> kafka) {
        this.kafka = kafka;
    }

    /** With BUG=1, this does not wait for the result, and so ignores an error. */
    public void placeOrder(String item) {
        var result = kafka.send("orders", item);
        if (System.getenv("BUG") == null) {
            result.join();
        }
    }

    /** Places an order for each request to /ITEM. The argument is the port. An error closes the connection. */
    public static void main(String[] arguments) throws IOException {
        var shop = SpringApplication.run(Shop.class).getBean(Shop.class);
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])), 0);
        server.createContext("/", exchange -> {
            try (exchange) {
                shop.placeOrder(exchange.getRequestURI().getPath().substring(1));
                exchange.sendResponseHeaders(204, -1);
            }
        });
        server.start();
    }
}
