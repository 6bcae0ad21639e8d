// The benchmark's filter and projection as a Kafka Streams program: Project BOOTSTRAP SOURCE DESTINATION STATE_DIR

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;

public class Project {
    private static final ObjectMapper JSON = new ObjectMapper();

    public static void main(String[] arguments) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("application.id", arguments[2]);
        settings.put("state.dir", arguments[3]);
        settings.put("num.stream.threads", Math.min(3, Runtime.getRuntime().availableProcessors()));
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(arguments[1], Consumed.with(Serdes.ByteArray(), Serdes.ByteArray()))
            .flatMapValues(Project::project)
            .to(arguments[2], Produced.with(Serdes.ByteArray(), Serdes.ByteArray()));
        new KafkaStreams(builder.build(), settings).start();
    }

    private static List<byte[]> project(byte[] value) {
        try {
            JsonNode order = JSON.readTree(value);
            if (order.get("tier").asInt() != 0) {
                return List.of();
            }
            return List.of(JSON.writeValueAsBytes(((ObjectNode) order).retain("id", "user", "note")));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
