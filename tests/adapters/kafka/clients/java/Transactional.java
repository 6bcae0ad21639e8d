// The driver's verbs for transactions: see clients/transactions.py.

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

final class Transactional {
    private Transactional() {}

    static KafkaProducer<String, String> producer(JsonNode ask) {
        var producer = Driver.producer(ask.get("at"), Map.of(
            "transactional.id", Driver.text(ask, "name"),
            "transaction.timeout.ms", ask.get("timeout_ms").asInt(),
            "linger.ms", 0));
        producer.initTransactions();
        return producer;
    }

    static Object sendOffset(KafkaProducer<String, String> producer, JsonNode ask) {
        var partition = new TopicPartition(Driver.text(ask, "topic"), 0);
        var offsets = Map.of(partition, new OffsetAndMetadata(ask.get("offset").asLong()));
        try (var consumer = Driver.consumer(ask.get("at"), Map.of("group.id", Driver.text(ask, "group")))) {
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
        }
        return null;
    }

    static Object end(KafkaProducer<String, String> producer, JsonNode ask) {
        if (ask.get("commit").asBoolean()) {
            producer.commitTransaction();
        } else {
            producer.abortTransaction();
        }
        return null;
    }

    static Object copy(JsonNode ask) throws Exception {
        Map<String, Object> settings =
            Map.of("group.id", Driver.text(ask, "group"), "isolation.level", "read_committed");
        try (var producer = producer(ask); var consumer = Driver.consumer(ask.get("at"), settings)) {
            consumer.subscribe(List.of(Driver.text(ask, "topic")));
            producer.beginTransaction();
            for (int left = ask.get("count").asInt(); left > 0; ) {
                var records = consumer.poll(Duration.ofMillis(200));
                for (var record : records) {
                    producer.send(new ProducerRecord<>(Driver.text(ask, "to"), record.value())).get();
                    left--;
                }
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            }
            return end(producer, ask);
        }
    }
}
