import java.util.Map;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.processor.StateRestoreListener;

/**
 * A Kafka Streams application with exactly-once processing. For each value "ACCOUNT AMOUNT" of the topic payments, it
 * writes the account's new "COUNT SUM" to the topic balances. The arguments are the brokers and the state directory.
 */
public class Balances implements StateRestoreListener {
    private static String add(String account, String payment, String balance) {
        String[] before = balance.split(" ");
        long amount = Long.parseLong(payment.split(" ")[1]);
        return (Long.parseLong(before[0]) + 1) + " " + (Long.parseLong(before[1]) + amount);
    }

    @Override
    public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

    @Override
    public void onBatchRestored(TopicPartition partition, String store, long end, long count) {}

    @Override
    public void onRestoreEnd(TopicPartition partition, String store, long count) {
        System.out.println("restored " + count + " records of " + partition);
    }

    public static void main(String[] arguments) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("payments")
                .groupBy((id, payment) -> payment.split(" ")[0], Grouped.as("accounts"))
                .aggregate(() -> "0 0", Balances::add, Materialized.as("accounts"))
                .toStream()
                .to("balances");
        StreamsConfig config = new StreamsConfig(Map.of(
                "application.id", "bank",
                "bootstrap.servers", arguments[0],
                "state.dir", arguments[1],
                "processing.guarantee", "exactly_once_v2",
                "default.key.serde", Serdes.StringSerde.class,
                "default.value.serde", Serdes.StringSerde.class,
                // Without a cache, each payment has its own result.
                "statestore.cache.max.bytes", 0,
                "repartition.purge.interval.ms", 1000,
                // A restarted process takes over without waiting for the session of the killed one.
                "main.consumer.group.instance.id", "only"));
        KafkaStreams streams = new KafkaStreams(builder.build(), config);
        streams.setGlobalStateRestoreListener(new Balances());
        // A stalled machine can make a transaction time out, which ends the thread.
        streams.setUncaughtExceptionHandler(error -> StreamThreadExceptionResponse.REPLACE_THREAD);
        streams.start();
    }
}
