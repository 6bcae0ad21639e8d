// A member of a share group, which acknowledges each record explicitly.

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

final class ShareMember {
    private final KafkaShareConsumer<String, String> consumer;
    private final List<ConsumerRecord<String, String>> polled = new ArrayList<>();

    ShareMember(JsonNode ask) {
        Map<String, Object> settings = Settings.of(ask.get("at"));
        settings.put("group.id", Driver.text(ask, "group"));
        settings.put("share.acknowledgement.mode", "explicit");
        consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(Driver.text(ask, "topic")));
    }

    // The value and delivery count of each record.
    Object poll() {
        polled.clear();
        consumer.poll(Duration.ofMillis(200)).forEach(polled::add);
        return polled.stream().map(one -> List.of(one.value(), one.deliveryCount().orElseThrow())).toList();
    }

    // Gives each record of the last poll its type, and returns whether the broker accepted that.
    Object acknowledge(JsonNode types) {
        for (int index = 0; index < polled.size(); index++) {
            consumer.acknowledge(polled.get(index), AcknowledgeType.forId((byte) types.get(index).asInt()));
        }
        return consumer.commitSync().values().stream().allMatch(Optional::isEmpty);
    }

    Object leave() {
        consumer.close();
        return null;
    }
}
