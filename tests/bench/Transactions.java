// One transactional producer that warms up, measures, and prints a rate a second.
// Transactions BOOTSTRAP records|commits PARTITIONS WARM_UP_SECONDS SECONDS [SETTING=VALUE...]

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public final class Transactions implements AutoCloseable {
    private static final long COMMIT_INTERVAL_NS = 100_000_000;
    private final byte[] value = new byte[1000];
    private final String name;
    private final KafkaProducer<byte[], byte[]> producer;
    private final KafkaConsumer<byte[], byte[]> consumer;
    private long offset;

    private Transactions(String bootstrap, String name, List<String> settings) {
        this.name = name;
        new Random(1).nextBytes(value);
        var config = new HashMap<String, Object>(Map.of("bootstrap.servers", bootstrap, "transactional.id", name));
        settings.forEach(setting -> config.put(setting.split("=")[0], setting.split("=")[1]));
        producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", bootstrap, "group.id", name),
            new ByteArrayDeserializer(), new ByteArrayDeserializer());
        producer.initTransactions();
    }

    public static void main(String[] arguments) throws Exception {
        String name = "bench-" + UUID.randomUUID();
        boolean withOffsets = arguments[1].equals("commits");
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            admin.createTopics(List.of(new NewTopic(name, Integer.parseInt(arguments[2]), (short) 3))).all().get();
            try (var load = new Transactions(arguments[0], name, List.of(arguments).subList(5, arguments.length))) {
                load.rate(withOffsets, Double.parseDouble(arguments[3]));
                System.out.println(load.rate(withOffsets, Double.parseDouble(arguments[4])));
            }
            admin.deleteTopics(List.of(name)).all().get();
        }
    }

    // Only committed records count: a commit throws if one of its records failed.
    private double rate(boolean withOffsets, double seconds) {
        long start = System.nanoTime();
        long records = 0;
        do {
            producer.beginTransaction();
            records += withOffsets ? sendOneWithItsOffset() : sendForOneInterval();
            producer.commitTransaction();
        } while (System.nanoTime() - start < seconds * 1e9);
        return records * 1e9 / (System.nanoTime() - start);
    }

    private long sendOneWithItsOffset() {
        producer.send(new ProducerRecord<>(name, value));
        var offsets = Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(++offset));
        producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
        return 1;
    }

    private long sendForOneInterval() {
        long records = 0;
        for (long start = System.nanoTime(); System.nanoTime() - start < COMMIT_INTERVAL_NS; records++) {
            producer.send(new ProducerRecord<>(name, value));
        }
        return records;
    }

    @Override
    public void close() {
        producer.close();
        consumer.close();
    }
}
