import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;
import java.util.Properties;

/**
 * Reads configuration files with Apache ZooKeeper's parser and prints the resulting settings.
 *
 * Arguments: ZooKeeper's own jars, which must not be on the class path.
 * Standard input: one path of a zoo.cfg per line.
 * Standard output: "name=value" lines and an empty line for each file. The name "error" marks a rejected file.
 *
 * ZooKeeper reads most of its settings once, when a class is loaded, so every file gets freshly loaded classes.
 */
public class ApacheConfig {
    private static ClassLoader loader;

    public static void main(String[] jars) throws Exception {
        URL[] urls = new URL[jars.length];
        for (int i = 0; i < jars.length; i++) {
            urls[i] = Path.of(jars[i]).toUri().toURL();
        }
        Properties before = (Properties) System.getProperties().clone();
        BufferedReader paths = new BufferedReader(new InputStreamReader(System.in));
        for (String path = paths.readLine(); path != null; path = paths.readLine()) {
            System.setProperties((Properties) before.clone());
            try (URLClassLoader fresh = new URLClassLoader(urls, ApacheConfig.class.getClassLoader())) {
                loader = fresh;
                Thread.currentThread().setContextClassLoader(fresh);
                show(path);
            } catch (InvocationTargetException e) {
                Throwable cause = e;
                while (cause.getCause() != null) {
                    cause = cause.getCause();
                }
                print("error", cause);
            }
            System.out.println();
            System.out.flush();
        }
    }

    private static void show(String path) throws Exception {
        Class<?> type = load("server.quorum.QuorumPeerConfig");
        Object config = type.getConstructor().newInstance();
        type.getMethod("parse", String.class).invoke(config, path);
        for (String name : new String[] {
            "DataDir", "DataLogDir", "TickTime", "InitLimit", "SyncLimit", "ConnectToLearnerMasterLimit", "MaxClientCnxns",
            "MinSessionTimeout", "MaxSessionTimeout", "ClientPortListenBacklog", "SnapRetainCount", "PurgeInterval",
            "PeerType", "QuorumListenOnAllIPs", "ServerId", "ClientPortAddress", "SecureClientPortAddress", "QuorumVerifier"}) {
            print(name, type.getMethod("get" + name).invoke(config));
        }
        print("Distributed", type.getMethod("isDistributed").invoke(config));
        Class<?> server = load("server.ZooKeeperServer");
        print("SnapCount", server.getMethod("getSnapCount").invoke(null));
        print("SnapSize", server.getMethod("getSnapSizeInBytes").invoke(null));
        print("GlobalOutstandingLimit", server.getMethod("getGlobalOutstandingLimit").invoke(server.getConstructor().newInstance()));
        print("SkipAcl", field(server, "skipACL"));
        print("EnforceQuota", field(server, "enforceQuota"));
        print("DigestEnabled", field(server, "digestEnabled"));
        print("ExtendedTypes", load("server.EphemeralType").getMethod("extendedEphemeralTypesEnabled").invoke(null));
        print("PreAllocSize", load("server.persistence.FilePadding").getMethod("getPreAllocSize").invoke(null));
        print("FsyncWarning", field(load("server.persistence.FileTxnLog"), "fsyncWarningThresholdMS"));
        Class<?> database = load("server.ZKDatabase");
        Constructor<?> constructor = database.getConstructor(load("server.persistence.FileTxnSnapLog"));
        print("CommitLogCount", field(database, "commitLogCount", constructor.newInstance((Object) null)));
        Class<?> words = load("server.command.FourLetterCommands");
        Method enabled = words.getMethod("isEnabled", String.class);
        StringBuilder list = new StringBuilder();
        for (String word : "conf cons crst dirs dump envi gtmk hash isro mntr ruok srst srvr stat stmk wchc wchp wchs".split(" ")) {
            if ((Boolean) enabled.invoke(null, word)) {
                list.append(list.length() == 0 ? "" : " ").append(word);
            }
        }
        print("Words", list);
        Object admin = load("server.admin.AdminServerFactory").getMethod("createAdminServer").invoke(null);
        boolean jetty = admin.getClass().getSimpleName().equals("JettyAdminServer");
        print("AdminEnabled", jetty);
        if (jetty) {
            for (String name : new String[] {"address", "port", "idleTimeout", "commandUrl"}) {
                print("Admin." + name, field(admin.getClass(), name, admin));
            }
        }
        Class<?> registry = load("server.auth.ProviderRegistry");
        registry.getMethod("initialize").invoke(null);
        print("AuthProviders", registry.getMethod("listProviders").invoke(null));
    }

    private static Class<?> load(String name) throws ClassNotFoundException {
        return Class.forName("org.apache.zookeeper." + name, true, loader);
    }

    private static Object field(Class<?> type, String name) throws Exception {
        return field(type, name, null);
    }

    private static Object field(Class<?> type, String name, Object of) throws Exception {
        Field field = type.getDeclaredField(name);
        field.setAccessible(true);
        return field.get(of);
    }

    private static void print(String name, Object value) {
        System.out.println(name + "=" + String.valueOf(value).strip().replace('\n', ' '));
    }
}
