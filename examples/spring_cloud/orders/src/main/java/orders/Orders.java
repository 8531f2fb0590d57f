package orders;

import java.util.UUID;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.openfeign.EnableFeignClients;
import org.springframework.cloud.openfeign.FeignClient;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;

/** Takes orders. The retryer in application.yml makes Feign repeat a call whose response was lost. */
@SpringBootApplication
@EnableFeignClients
@RestController
public class Orders {
    @FeignClient("stock")
    interface Stock {
        @PostMapping("/deductions/{item}")
        void deduct(@PathVariable String item, @RequestHeader("Idempotency-Key") UUID key);
    }

    private final Stock stock;

    Orders(Stock stock) {
        this.stock = stock;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Orders.class, arguments);
    }

    @PostMapping("/orders/{item}")
    public String order(@PathVariable String item) {
        stock.deduct(item, UUID.randomUUID());
        return "ordered";
    }
}
