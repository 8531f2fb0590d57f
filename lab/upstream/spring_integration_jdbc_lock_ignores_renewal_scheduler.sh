#!/usr/bin/env bash
# Spring Integration: JdbcLockRegistry accepts setRenewalTaskScheduler, but renews nothing. The lock expires while its
# holder still works, and another registry acquires it. The method is an empty default of RenewableLockRegistry.
#
# Seen with Spring Integration 7.2.0 and H2 2.3.232, 5 s after taking a lock with a time to live of 2 s:
#   no renewal: rival acquires at first: false, later: true
#   setRenewalTaskScheduler: rival acquires at first: false, later: true
#   renewLock: rival acquires at first: false, later: false
# Workaround: call renewLock from the thread that holds the lock.
# Requires Maven and Java 17 or later.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
dependency() {
    echo "<dependency><groupId>$1</groupId><artifactId>$2</artifactId><version>$3</version></dependency>"
}
cat >pom.xml <<POM
<project><modelVersion>4.0.0</modelVersion>
<groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies>
$(dependency org.springframework.integration spring-integration-jdbc 7.2.0)
$(dependency com.h2database h2 2.3.232)
</dependencies></project>
POM
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:2.8:copy-dependencies -DoutputDirectory=lib
cat >Finding.java <<'JAVA'
import java.time.Duration;
import java.util.List;
import javax.sql.DataSource;
import org.h2.jdbcx.JdbcConnectionPool;
import org.springframework.core.io.ClassPathResource;
import org.springframework.integration.jdbc.lock.DefaultLockRepository;
import org.springframework.integration.jdbc.lock.JdbcLockRegistry;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;

public class Finding {
    static JdbcLockRegistry registry(DataSource database) {
        var repository = new DefaultLockRepository(database);
        repository.setTransactionManager(new DataSourceTransactionManager(database));
        repository.afterPropertiesSet();
        repository.afterSingletonsInstantiated();
        return new JdbcLockRegistry(repository, Duration.ofSeconds(2));
    }

    public static void main(String[] arguments) throws InterruptedException {
        var database = JdbcConnectionPool.create("jdbc:h2:mem:finding", "", "");
        new ResourceDatabasePopulator(new ClassPathResource("org/springframework/integration/jdbc/schema-h2.sql"))
            .execute(database);
        var scheduler = new ThreadPoolTaskScheduler();
        scheduler.setDaemon(true);
        scheduler.initialize();
        for (String mode : List.of("no renewal", "setRenewalTaskScheduler", "renewLock")) {
            JdbcLockRegistry holder = registry(database), rival = registry(database);
            if (mode.equals("setRenewalTaskScheduler")) holder.setRenewalTaskScheduler(scheduler);
            holder.obtain(mode).lock();
            boolean first = rival.obtain(mode).tryLock();
            for (int step = 0; step < 20; step++) {
                Thread.sleep(250);
                if (mode.equals("renewLock")) holder.renewLock(mode);
            }
            System.out.printf("%s: rival acquires at first: %b, later: %b%n",
                mode, first, rival.obtain(mode).tryLock());
        }
    }
}
JAVA
timeout --foreground 120 java -XX:TieredStopAtLevel=1 -cp "lib/*" Finding.java | tee found
diff - found <<'EXPECTED'
no renewal: rival acquires at first: false, later: true
setRenewalTaskScheduler: rival acquires at first: false, later: true
renewLock: rival acquires at first: false, later: false
EXPECTED
