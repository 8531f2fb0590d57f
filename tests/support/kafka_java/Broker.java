/** Formats the directories of a new Apache Kafka node as kafka-storage.sh does, and starts it in the same JVM. */
public class Broker {
    public static void main(String[] arguments) throws Exception {
        String config = arguments[0];
        String[] format = {"format", "--ignore-formatted", "--cluster-id", arguments[1], "--config", config};
        int status = kafka.tools.StorageTool.execute(format, System.out);
        if (status != 0) {
            System.exit(status);
        }
        kafka.Kafka.main(new String[] {config});
    }
}
