#!/usr/bin/env bash
# Redisson: RFencedLock.lockAndGetToken(leaseTime, unit) ignores the lease. The lock gets the watchdog's timeout
# instead, and the watchdog renews it, so a holder that is stuck but alive keeps it.
#
# Seen with Redisson 4.8.0 and Redis 8.8.0, 7 s after taking a lease of 1 s, with a watchdog timeout of 4.5 s:
#   lockAndGetToken: first expiry beyond the lease: true, rival acquires: false
#   tryLockAndGetToken: first expiry beyond the lease: false, rival acquires: true
# Workaround: tryLockAndGetToken(waitTime, leaseTime, unit), which honours the lease.
# Requires Maven, Java 17 or later, Python 3, and redis-server on the PATH.
set -euo pipefail
folder=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$folder"' EXIT
cd "$folder"
redis-server --version
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
redis-server --port "$port" --bind 127.0.0.1 --save "" >log &
cat >pom.xml <<POM
<project><modelVersion>4.0.0</modelVersion>
<groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies>
<dependency><groupId>org.redisson</groupId><artifactId>redisson</artifactId><version>4.8.0</version></dependency>
</dependencies></project>
POM
mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:2.8:copy-dependencies -DoutputDirectory=lib
cat >Finding.java <<'JAVA'
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.Objects;
import org.redisson.Redisson;
import org.redisson.api.RFencedLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

public class Finding {
    static RedissonClient connect(String port) {
        var config = new Config();
        config.setLockWatchdogTimeout(4500);
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port).setConnectionMinimumIdleSize(2);
        return Redisson.create(config);
    }

    static void watch(RFencedLock lock, Long token, RedissonClient rival) throws InterruptedException {
        Objects.requireNonNull(token, "the lock was not acquired");
        boolean beyond = lock.remainTimeToLive() > 1000;
        Thread.sleep(7000); // Longer than the watchdog's timeout: only a renewed lock is still held.
        System.out.printf("%s: first expiry beyond the lease: %b, rival acquires: %b%n",
            lock.getName(), beyond, rival.getFencedLock(lock.getName()).tryLockAndGetToken(0, 9, SECONDS) != null);
    }

    public static void main(String[] arguments) throws InterruptedException {
        RedissonClient holder = connect(arguments[0]), rival = connect(arguments[0]);
        try {
            var lock = holder.getFencedLock("lockAndGetToken");
            watch(lock, lock.lockAndGetToken(1, SECONDS), rival);
            lock = holder.getFencedLock("tryLockAndGetToken");
            watch(lock, lock.tryLockAndGetToken(5, 1, SECONDS), rival);
        } finally {
            holder.shutdown();
            rival.shutdown();
        }
    }
}
JAVA
timeout --foreground 120 java -XX:TieredStopAtLevel=1 -cp "lib/*" Finding.java "$port" | tee found
diff - found <<'EXPECTED'
lockAndGetToken: first expiry beyond the lease: true, rival acquires: false
tryLockAndGetToken: first expiry beyond the lease: false, rival acquires: true
EXPECTED
