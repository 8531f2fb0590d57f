package recipes;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.cache.autoconfigure.RedisCacheManagerBuilderCustomizer;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.Ordered;
import org.springframework.data.redis.cache.RedisCacheWriter;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.http.HttpStatus;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.web.server.ResponseStatusException;

/** The SQL and cache recipes in Spring Boot. Each controller has one bug, and with FIXED=1 its fix. */
@SpringBootApplication
@EnableCaching
@EnableTransactionManagement(order = Ordered.LOWEST_PRECEDENCE - 1) // The cache is used inside the transaction.
public class Recipes {
    static final boolean FIXED = "1".equals(System.getenv("FIXED"));

    public static void main(String[] arguments) {
        SpringApplication.run(Recipes.class, arguments);
    }

    /** By default, the cache's writes go on in the background, and may reach Redis after the transaction has ended. */
    @Bean
    RedisCacheManagerBuilderCustomizer immediateWrites(RedisConnectionFactory redis) {
        return cache -> cache.cacheWriter(RedisCacheWriter.create(redis, writer -> writer.immediateWrites()));
    }

    /** Only schedulers.toml turns the schedules on, because background work makes the search slower. */
    @Configuration
    @EnableScheduling
    @ConditionalOnProperty("schedules")
    static class Schedules {}

    static void require(boolean condition) {
        if (!condition) {
            throw new ResponseStatusException(HttpStatus.CONFLICT);
        }
    }
}
