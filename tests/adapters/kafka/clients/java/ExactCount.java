// A Kafka Streams application that writes "WORD COUNT" for each word, exactly once:
// ExactCount BOOTSTRAP INPUT OUTPUT STATE_DIRECTORY

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;

final class ExactCount {
    public static void main(String[] arguments) {
        var settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("application.id", arguments[1]);
        settings.put("state.dir", arguments[3]);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, every count is written.
        settings.put("statestore.cache.max.bytes", 0);
        // A kill then nearly always finds stored records in an open transaction.
        settings.put("commit.interval.ms", 1000);
        // This only shortens the test.
        settings.put("session.timeout.ms", 10_000);
        var builder = new StreamsBuilder();
        builder.<String, String>stream(arguments[1])
            .groupBy((key, word) -> word)
            .count(Materialized.as("counts"))
            .toStream()
            .mapValues((word, count) -> word + " " + count)
            .to(arguments[2]);
        new KafkaStreams(builder.build(), settings).start();
    }
}
