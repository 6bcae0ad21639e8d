// A Flink job that writes "WORD COUNT" for each word, exactly once. It runs in a MiniCluster in this process.
// ExactCount BOOTSTRAP INPUT OUTPUT DIRECTORY NAMING_STRATEGY [CHECKPOINT]

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;

public final class ExactCount {
    public static void main(String[] arguments) throws Exception {
        Map<String, String> settings = new HashMap<>(Map.of(
            "execution.checkpointing.interval", "1s",
            "execution.checkpointing.dir", Path.of(arguments[3], "checkpoints").toUri().toString(),
            "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION",
            "io.tmp.dirs", arguments[3],
            "rest.bind-address", "127.0.0.1",
            "jobmanager.bind-host", "127.0.0.1"));
        if (arguments.length > 5) {
            settings.put("execution.state-recovery.path", arguments[5]);
        }
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0])
            .setTopics(arguments[1])
            .setGroupId(arguments[1])
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var records = KafkaRecordSerializationSchema.builder()
            .setTopic(arguments[2])
            .setValueSerializationSchema(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(arguments[0])
            .setRecordSerializer(records)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix(arguments[2])
            .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[4]))
            .build();
        var flink = StreamExecutionEnvironment.createLocalEnvironment(2, Configuration.fromMap(settings));
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "words")
            .keyBy(word -> word, Types.STRING)
            .map(new Count())
            .transform("stall", Types.STRING, new Stall(Path.of(arguments[3], "stall").toString()))
            .sinkTo(sink);
        flink.execute();
    }

    public static final class Count extends RichMapFunction<String, String> {
        @Override
        public String map(String word) throws Exception {
            var count = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Types.LONG));
            count.update(count.value() == null ? 1 : count.value() + 1);
            return word + " " + count.value();
        }
    }

    // Once the file exists, blocks the sink's thread after its next checkpoint. That checkpoint completes, but its
    // transaction stays open for the restored job to commit.
    public static final class Stall extends AbstractStreamOperator<String>
        implements OneInputStreamOperator<String, String> {
        private final String file;

        Stall(String file) {
            this.file = file;
        }

        @Override
        public void processElement(StreamRecord<String> record) {
            output.collect(record);
        }

        @Override
        public void snapshotState(StateSnapshotContext context) throws Exception {
            super.snapshotState(context);
            if (Files.exists(Path.of(file))) {
                getProcessingTimeService().registerTimer(0, time -> {
                    System.out.println("stalled after chk-" + context.getCheckpointId());
                    Thread.sleep(Long.MAX_VALUE);
                });
            }
        }
    }
}
