// Parses Kafka messages with Kafka's own classes and serializes them again. Each input line is KIND KEY VERSION HEX,
// where KIND is request, response or a record's class. Each output line is the serialized message in hex, or an error.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.HexFormat;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.message.ApiMessageType;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.MessageUtil;

public class Messages {
    private static ApiMessage message(String kind, short key) throws Exception {
        if (kind.equals("request"))
            return ApiMessageType.fromApiKey(key).newRequest();
        if (kind.equals("response"))
            return ApiMessageType.fromApiKey(key).newResponse();
        return (ApiMessage) Class.forName(kind).getDeclaredConstructor().newInstance();
    }

    public static void main(String[] arguments) throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ", -1);
            short version = Short.parseShort(words[2]);
            try {
                ByteBuffer given = ByteBuffer.wrap(HexFormat.of().parseHex(words[3]));
                ApiMessage message = message(words[0], Short.parseShort(words[1]));
                message.read(new ByteBufferAccessor(given), version);
                if (given.hasRemaining())
                    throw new IllegalStateException(given.remaining() + " bytes are left");
                ByteBuffer written = MessageUtil.toByteBufferAccessor(message, version).buffer();
                byte[] bytes = new byte[written.remaining()];
                written.get(bytes);
                System.out.println(HexFormat.of().formatHex(bytes));
            } catch (Exception | Error error) {
                System.out.println(error.toString().replace('\n', ' '));
            }
        }
    }
}
