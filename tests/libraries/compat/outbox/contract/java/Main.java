package shop;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.Executors;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/**
 * Drives the examples of docs/fix/outbox-contract.md, which test_contract.py adds to this package.
 * Each line of the input file is an order's id, a space and an address.
 */
@SpringBootApplication
public class Main {
    public static void main(String[] arguments) throws Exception {
        Orders orders = SpringApplication.run(Main.class).getBean(Orders.class);
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var threads = Executors.newFixedThreadPool(8);
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] fields = line.split(" ", 2);
            threads.execute(() -> orders.changeAddress(Long.parseLong(fields[0]), fields[1]));
        }
    }
}
