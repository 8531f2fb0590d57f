import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's command-line tools one after another in a single JVM. Each line of standard input is a main class and
 * its arguments, separated by tabs. The response is the tool's output, followed by a line with NUL and the exit status.
 */
public class Tools {
    private static class Exited extends RuntimeException {}

    private static int status;
    private static byte[] printed;
    private static ByteArrayOutputStream out;
    private static final List<Runnable> endings = new ArrayList<>();

    private static void exit(int code, String message) {
        // A tool may catch the exception and exit again. Only the first status counts.
        if (printed == null) {
            status = code;
            end();
            printed = out.toByteArray();
        }
        throw new Exited();
    }

    private static void end() {
        List<Runnable> now = List.copyOf(endings);
        endings.clear();
        now.forEach(Runnable::run);
    }

    public static void main(String[] none) throws Exception {
        PrintStream real = System.out;
        Exit.setExitProcedure(Tools::exit);
        Exit.setHaltProcedure(Tools::exit);
        Exit.setShutdownHookAdder((name, ending) -> endings.add(ending));
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            String[] words = line.split("\t", -1);
            out = new ByteArrayOutputStream();
            PrintStream captured = new PrintStream(out, true, StandardCharsets.UTF_8);
            System.setOut(captured);
            System.setErr(captured);
            status = 0;
            printed = null;
            try {
                Object arguments = Arrays.copyOfRange(words, 1, words.length);
                Class.forName(words[0]).getMethod("main", String[].class).invoke(null, arguments);
            } catch (InvocationTargetException error) {
                if (!(error.getCause() instanceof Exited)) {
                    error.getCause().printStackTrace(captured);
                    status = 1;
                }
            }
            end();
            real.write(printed == null ? out.toByteArray() : printed);
            real.print("\n\0" + status + "\n");
            real.flush();
        }
    }
}
