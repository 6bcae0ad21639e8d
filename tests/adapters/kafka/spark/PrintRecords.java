// A Spark job that prints "OFFSET KEY VALUE" for each record of a topic. It runs in local mode, in this process.
// PrintRecords direct|structured BOOTSTRAP TOPIC DIRECTORY

import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.spark.SparkConf;
import org.apache.spark.api.java.function.VoidFunction2;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.streaming.Durations;
import org.apache.spark.streaming.api.java.JavaStreamingContext;
import org.apache.spark.streaming.kafka010.ConsumerStrategies;
import org.apache.spark.streaming.kafka010.KafkaUtils;
import org.apache.spark.streaming.kafka010.LocationStrategies;

public final class PrintRecords {
    public static void main(String[] arguments) {
        // Local mode never retries a task, so any failed read ends the job.
        var settings = new SparkConf()
            .setMaster("local[1]")
            .setAppName("print-records")
            .set("spark.driver.host", "127.0.0.1")
            .set("spark.local.dir", arguments[3])
            .set("spark.log.level", "WARN")
            .set("spark.ui.enabled", "false");
        try {
            switch (arguments[0]) {
                case "direct" -> direct(settings, arguments[1], arguments[2]);
                case "structured" -> structured(settings, arguments[1], arguments[2], Path.of(arguments[3]));
                default -> throw new IllegalArgumentException(arguments[0]);
            }
        } catch (Exception error) {
            error.printStackTrace();
            // Spark's threads would keep the process alive.
            System.exit(1);
        }
    }

    @SuppressWarnings("deprecation")
    static void direct(SparkConf settings, String bootstrap, String topic) throws Exception {
        Map<String, Object> consumer = Map.of(
            "bootstrap.servers", bootstrap,
            "group.id", topic,
            "auto.offset.reset", "earliest",
            "key.deserializer", StringDeserializer.class,
            "value.deserializer", StringDeserializer.class);
        var spark = new JavaStreamingContext(settings, Durations.seconds(1));
        var subscription = ConsumerStrategies.<String, String>Subscribe(List.of(topic), consumer);
        KafkaUtils.createDirectStream(spark, LocationStrategies.PreferConsistent(), subscription)
            .map(record -> record.offset() + " " + record.key() + " " + record.value())
            .foreachRDD(batch -> batch.collect().forEach(System.out::println));
        spark.start();
        spark.awaitTermination();
    }

    static void structured(SparkConf settings, String bootstrap, String topic, Path directory) throws Exception {
        VoidFunction2<Dataset<Row>, Long> print =
            (batch, number) -> batch.collectAsList().forEach(row -> System.out.println(row.mkString(" ")));
        SparkSession.builder().config(settings).getOrCreate()
            .readStream()
            .format("kafka")
            .option("kafka.bootstrap.servers", bootstrap)
            .option("subscribe", topic)
            .option("startingOffsets", "earliest")
            .load()
            .selectExpr("offset", "string(key)", "string(value)")
            .writeStream()
            .option("checkpointLocation", directory.resolve("checkpoints").toString())
            .foreachBatch(print)
            .start()
            .awaitTermination();
    }
}
