package shop;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/**
 * A JUnit extension that gives tests a Quorate cluster and its fault rules. Copy it into your project. It needs
 * Jackson 3, and the command {@code quorate} on the PATH.
 *
 * <p>The cluster starts at its first use. Like Spring's cached contexts, it lasts as long as the JVM, and test classes
 * with equal options share it. Under {@code quorate run}, the extension ignores its options
 * and uses that command's cluster.
 */
public final class Quorate implements AfterEachCallback {
    // The script prints the cluster's variables, and then waits for the end of its input. The kernel closes that pipe
    // when the JVM ends, so the cluster is removed even after SIGKILL.
    private static final String SCRIPT = "env -0; printf '\\0'; exec cat";
    private static final Map<List<String>, Cluster> CLUSTERS = new ConcurrentHashMap<>();
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private static final ObjectMapper JSON = new ObjectMapper();

    /** The reference to the process keeps its pipe open. */
    private record Cluster(Process process, Map<String, String> variables) {}

    private final List<String> options;
    private final List<Integer> rules = new ArrayList<>();

    /** Takes the options of {@code quorate run}. */
    public Quorate(String... options) {
        this.options = List.of(options);
    }

    /** Returns a variable of the cluster, such as KAFKA_BOOTSTRAP_SERVERS. */
    public String get(String name) {
        String value = variables().get(name);
        if (value == null) {
            throw new IllegalArgumentException("the cluster has no variable " + name + "; check --services");
        }
        return value;
    }

    /** Adds a fault rule until the end of the test. The test fails if the rule has not fired by then. */
    public void addRule(Map<String, ?> rule) throws IOException, InterruptedException {
        rules.add(send("POST", "/rules", JSON.writeValueAsString(rule)).get("id").asInt());
    }

    @Override
    public void afterEach(ExtensionContext context) {
        List<Integer> ids = List.copyOf(rules);
        rules.clear();
        Assertions.assertAll(ids.stream().map(id -> () -> send("DELETE", "/rules?id=" + id, "")));
    }

    private JsonNode send(String method, String path, String body) throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(URI.create(get("QUORATE_FAULTS_URL") + path))
                .method(method, HttpRequest.BodyPublishers.ofString(body));
        request.header("Authorization", "Bearer " + get("QUORATE_FAULTS_TOKEN"));
        var response = HTTP.send(request.build(), HttpResponse.BodyHandlers.ofString());
        JsonNode result = JSON.readTree(response.body());
        if (response.statusCode() >= 300) {
            throw new IllegalStateException(result.path("error").asString());
        }
        return result;
    }

    private Map<String, String> variables() {
        if (System.getenv("QUORATE_FAULTS_URL") != null) {
            return System.getenv();
        }
        return CLUSTERS.computeIfAbsent(options, Quorate::start).variables();
    }

    private static Cluster start(List<String> options) {
        var command = new ArrayList<>(List.of("quorate", "run"));
        command.addAll(options);
        command.addAll(List.of("--", "sh", "-c", SCRIPT));
        try {
            Process process = new ProcessBuilder(command).start();
            var variables = new HashMap<String, String>();
            var entry = new ByteArrayOutputStream();
            for (int next; (next = process.getInputStream().read()) >= 0; ) {
                if (next != 0) {
                    entry.write(next);
                } else if (entry.size() == 0) {
                    return new Cluster(process, variables);
                } else {
                    String[] pair = entry.toString().split("=", 2);
                    variables.put(pair[0], pair[1]);
                    entry.reset();
                }
            }
            throw new IllegalStateException(new String(process.getErrorStream().readAllBytes()).strip());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
