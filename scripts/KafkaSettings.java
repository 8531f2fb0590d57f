// Writes Kafka's settings as the tables of src/quorate/kafka/config, read out of Kafka itself. For a new version of Kafka, after scripts/kafka:
//   for part in broker topic group; do java -cp '.deps/kafka/lib/*' scripts/KafkaSettings.java $part > src/quorate/kafka/config/${part}_table.py; done

import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.config.ConfigSynonym;
import org.apache.kafka.server.config.ServerTopicConfigSynonyms;

public class KafkaSettings {
    private static final Map<String, String> FACTORS = Map.of("log.retention.minutes", "*60000", "log.retention.hours", "*3600000", "log.roll.hours", "*3600000", "log.roll.jitter.hours", "*3600000");

    private static Object secret(String type, String field) throws Exception {
        var found = Class.forName(type).getDeclaredField(field);
        found.setAccessible(true);
        return found.get(null);
    }

    private static Map<?, ?> updates() throws Exception {
        for (String type : List.of("org.apache.kafka.server.config.DynamicBrokerConfig", "kafka.server.DynamicBrokerConfig"))
            try {
                var found = Class.forName(type).getDeclaredMethod("dynamicConfigUpdateModes");
                found.setAccessible(true);
                return (Map<?, ?>) found.invoke(null);
            } catch (ClassNotFoundException | NoSuchMethodException e) {
                // it moved from one version to the next
            }
        throw new IllegalStateException("where are the settings that can change?");
    }

    private static String allowed(ConfigDef.Validator validator) {
        String text = String.valueOf(validator);
        if (text.equals("[1,...,9] or -1"))
            return " 1..9|-1";
        if (text.startsWith("[partitionId]"))
            return " replicas";
        if (validator instanceof ConfigDef.Range)
            return " " + text.replaceAll("[\\[\\]]", "").replace(",...,", "..").replace(",...", "..");
        boolean choices = validator instanceof ConfigDef.ValidString || validator instanceof ConfigDef.ValidList;
        return choices && text.length() > 2 ? " " + text.replaceAll("[\\[\\]]", "").replace(", ", "|") : "";
    }

    public static void main(String[] arguments) throws Exception {
        String part = arguments[0];
        ConfigDef settings = (ConfigDef) (part.equals("topic")
            ? secret("org.apache.kafka.storage.internals.log.LogConfig", "CONFIG")
            : part.equals("group") ? GroupConfig.CONFIG_DEF
            : secret("org.apache.kafka.server.config.AbstractKafkaConfig", "CONFIG_DEF"));
        Map<?, ?> updates = part.equals("broker") ? updates() : Map.of();
        System.out.printf("\"\"\"The settings of %s, with those that Kafka keeps to itself (``internal``). Written by scripts/KafkaSettings.java.\"\"\"%n%nTABLE = \"\"\"%n", part.equals("broker") ? "brokers and controllers" : part + "s");
        for (ConfigDef.ConfigKey key : new TreeMap<>(settings.configKeys()).values()) {
            String value = key.defaultValue == ConfigDef.NO_DEFAULT_VALUE ? null : ConfigDef.convertToString(key.defaultValue, key.type);
            StringBuilder line = new StringBuilder(key.name + " " + key.type.name().toLowerCase() + " " + (value != null && value.isEmpty() ? "\"\"" : value));
            line.append(allowed(key.validator));
            Object update = updates.get(key.name);
            if (update != null)
                line.append(update.equals("per-broker") ? " each" : " all");
            if (key.internalConfig)
                line.append(" internal");
            if (part.equals("group"))
                GroupConfig.brokerSynonym(key.name).ifPresent(name -> line.append(" < ").append(name));
            if (part.equals("topic") && ServerTopicConfigSynonyms.ALL_TOPIC_CONFIG_SYNONYMS.containsKey(key.name)) {
                line.append(" <");
                for (ConfigSynonym synonym : ServerTopicConfigSynonyms.ALL_TOPIC_CONFIG_SYNONYMS.get(key.name))
                    line.append(" ").append(synonym.name()).append(FACTORS.getOrDefault(synonym.name(), ""));
            }
            System.out.println(line);
        }
        System.out.println("\"\"\"");
    }
}
