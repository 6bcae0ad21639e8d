// Fills a topic, drains it with the consumers of one share group, and prints the jobs finished a second.
// Shares BOOTSTRAP JOBS PARTITIONS CONSUMERS

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public final class Shares {
    private final String name = "bench-" + UUID.randomUUID();
    private final String bootstrap;
    private final long jobs;
    // The first quarter of the jobs is not timed, because the consumers join and warm up meanwhile.
    private final long untimed;
    private final AtomicLong finished = new AtomicLong();
    private volatile long start;
    private volatile long end;

    private Shares(String bootstrap, long jobs) {
        this.bootstrap = bootstrap;
        this.jobs = jobs;
        untimed = jobs / 4;
    }

    public static void main(String[] arguments) throws Exception {
        var load = new Shares(arguments[0], Long.parseLong(arguments[1]));
        try (var admin = Admin.create(Map.of("bootstrap.servers", load.bootstrap))) {
            admin.createTopics(List.of(new NewTopic(load.name, Integer.parseInt(arguments[2]), (short) 3))).all().get();
            var group = new ConfigResource(ConfigResource.Type.GROUP, load.name);
            var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(group, List.of(earliest))).all().get();
            load.fill();
            System.out.println(load.drain(Integer.parseInt(arguments[3])));
            admin.deleteTopics(List.of(load.name)).all().get();
        }
    }

    private void fill() {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "linger.ms", 20, "batch.size", 65536);
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (long job = 0; job < jobs; job++) {
                producer.send(new ProducerRecord<>(name, new byte[100]));
            }
        }
    }

    private double drain(int consumers) {
        var threads = Executors.newCachedThreadPool();
        var running = Stream.generate(() -> CompletableFuture.runAsync(this::work, threads)).limit(consumers).toList();
        threads.shutdown();
        running.forEach(CompletableFuture::join);
        return (jobs - untimed) * 1e9 / (end - start);
    }

    // A job counts once the broker has confirmed its acknowledgement.
    private void work() {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", name);
        try (var consumer = new KafkaShareConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(name));
            while (finished.get() < jobs) {
                int count = consumer.poll(Duration.ofMillis(100)).count();
                consumer.commitSync().values().stream().flatMap(Optional::stream).forEach(error -> {
                    throw error;
                });
                long after = finished.addAndGet(count);
                if (after - count < untimed && after >= untimed) {
                    start = System.nanoTime();
                }
                if (after - count < jobs && after >= jobs) {
                    end = System.nanoTime();
                }
            }
        }
    }
}
