// The benchmark's filter and projection as a Kafka Streams program. With a registry, it reads and writes Avro.
//
//   Project SETTINGS_FILE SOURCE DESTINATION [REGISTRY_URL OUTPUT_SCHEMA_ID]

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.ByteArrayOutputStream;
import java.io.FileReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.URI;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.io.Decoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.ValueMapper;

public class Project {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final List<String> FIELDS = List.of("id", "user", "note");

    public static void main(String[] arguments) throws IOException {
        Properties settings = new Properties();
        settings.load(new FileReader(arguments[0]));
        settings.put("num.stream.threads", Math.min(3, Runtime.getRuntime().availableProcessors()));
        ValueMapper<byte[], List<byte[]>> project =
            arguments.length > 3 ? new Avro(arguments[3], Integer.parseInt(arguments[4]))::project : Project::project;
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(arguments[1], Consumed.with(Serdes.ByteArray(), Serdes.ByteArray()))
            .flatMapValues(project)
            .to(arguments[2], Produced.with(Serdes.ByteArray(), Serdes.ByteArray()));
        new KafkaStreams(builder.build(), settings).start();
    }

    private static List<byte[]> project(byte[] value) {
        try {
            JsonNode order = JSON.readTree(value);
            if (order.get("tier").asInt() != 0) {
                return List.of();
            }
            return List.of(JSON.writeValueAsBytes(((ObjectNode) order).retain(FIELDS)));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Reads generic records with one cached reader for each schema id, as a registry's serde does. */
    private static class Avro {
        private static final int HEADER = 5;
        private final Map<Integer, GenericDatumReader<GenericRecord>> readers = new ConcurrentHashMap<>();
        private final String registry;
        private final byte[] outputHeader;
        private final Schema output;
        private final GenericDatumWriter<GenericRecord> writer;

        Avro(String registry, int outputId) {
            GenericData.get().setFastReaderEnabled(true);
            this.registry = registry;
            outputHeader = ByteBuffer.allocate(HEADER).putInt(1, outputId).array();
            output = fetch(outputId);
            writer = new GenericDatumWriter<>(output);
        }

        List<byte[]> project(byte[] value) {
            var reader = readers.computeIfAbsent(ByteBuffer.wrap(value).getInt(1), id -> new GenericDatumReader<>(fetch(id)));
            Decoder decoder = DecoderFactory.get().binaryDecoder(value, HEADER, value.length - HEADER, null);
            try {
                GenericRecord order = reader.read(null, decoder);
                if ((int) order.get("tier") != 0) {
                    return List.of();
                }
                GenericRecord summary = new GenericData.Record(output);
                FIELDS.forEach(field -> summary.put(field, order.get(field)));
                ByteArrayOutputStream bytes = new ByteArrayOutputStream(128);
                bytes.write(outputHeader);
                writer.write(summary, EncoderFactory.get().directBinaryEncoder(bytes, null));
                return List.of(bytes.toByteArray());
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }

        private Schema fetch(int id) {
            try (InputStream answer = URI.create(registry + "/schemas/ids/" + id).toURL().openStream()) {
                return new Schema.Parser().parse(JSON.readTree(answer).get("schema").asText());
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }
}
