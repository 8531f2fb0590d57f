// See app.py.
import com.sun.net.httpserver.HttpServer;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.SocketChannel;
import java.util.concurrent.Executors;

public class App {
    static String call(String... command) throws IOException {
        StringBuilder request = new StringBuilder("*" + command.length + "\r\n");
        for (String word : command) request.append("$" + word.length() + "\r\n" + word + "\r\n");
        try (Socket store = new Socket("localhost", 6379)) {
            store.getOutputStream().write(request.toString().getBytes());
            BufferedReader response = new BufferedReader(new InputStreamReader(store.getInputStream()));
            return response.readLine().matches("\\$\\d+") ? response.readLine() : "0";
        }
    }

    public static void main(String[] arguments) throws IOException {
        for (String path : System.getenv("SOCKETS").split(" ")) {
            try {
                SocketChannel.open(UnixDomainSocketAddress.of(path)).close();
            } catch (IOException expected) {
            }
        }
        for (String host : System.getenv("HOSTS").split(" ")) {
            for (String port : System.getenv("PORTS").split(" ")) new Socket(host, Integer.parseInt(port)).close();
        }
        HttpServer server = HttpServer.create(new InetSocketAddress(8080), 0);
        server.createContext("/", exchange -> {
            if (exchange.getLocalAddress().getPort() != 8080) throw new IOException("the port is not the bound one");
            call("SET", "java", String.valueOf(Integer.parseInt(call("GET", "java")) + 1));
            exchange.sendResponseHeaders(204, -1);
            exchange.close();
        });
        server.setExecutor(Executors.newCachedThreadPool());
        server.start();
    }
}
