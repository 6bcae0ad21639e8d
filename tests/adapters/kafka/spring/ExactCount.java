// A Spring listener that turns each "WORD=COUNT" into "WORD COUNT", exactly once. Every third batch fails after its
// records are stored: ExactCount BOOTSTRAP INPUT OUTPUT

import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.BatchMessageListener;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.DefaultAfterRollbackProcessor;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.transaction.KafkaTransactionManager;
import org.springframework.util.backoff.FixedBackOff;

final class ExactCount {
    public static void main(String[] arguments) {
        var producers = new DefaultKafkaProducerFactory<>(
            Map.of("bootstrap.servers", arguments[0]), new StringSerializer(), new StringSerializer());
        producers.setTransactionIdPrefix(arguments[1] + "-");
        var template = new KafkaTemplate<>(producers);
        var batches = new AtomicInteger();
        BatchMessageListener<String, String> listener = records -> {
            records.forEach(record -> template.send(arguments[2], record.value().replace('=', ' ')));
            template.flush();
            // A kill then nearly always finds stored records in an open transaction.
            LockSupport.parkNanos(500_000_000);
            if (batches.incrementAndGet() % 3 == 0) {
                System.out.println("the listener fails");
                throw new IllegalStateException("a planned failure");
            }
        };

        var properties = new ContainerProperties(arguments[1]);
        properties.setMessageListener(listener);
        properties.setKafkaAwareTransactionManager(new KafkaTransactionManager<>(producers));
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", arguments[1],
            "auto.offset.reset", "earliest",
            "isolation.level", "read_committed",
            // This only shortens the test.
            "session.timeout.ms", 10_000);
        var consumers = new DefaultKafkaConsumerFactory<>(settings, new StringDeserializer(), new StringDeserializer());
        var container = new KafkaMessageListenerContainer<>(consumers, properties);
        var forEver = new FixedBackOff(0, FixedBackOff.UNLIMITED_ATTEMPTS);
        container.setAfterRollbackProcessor(new DefaultAfterRollbackProcessor<>(forEver));
        container.start();
    }
}
