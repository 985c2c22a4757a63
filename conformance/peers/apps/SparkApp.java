import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import kafka.common.TopicAndPartition;
import kafka.message.MessageAndMetadata;
import kafka.serializer.StringDecoder;
import org.apache.spark.SparkConf;
import org.apache.spark.storage.StorageLevel;
import org.apache.spark.streaming.Durations;
import org.apache.spark.streaming.api.java.JavaStreamingContext;
import org.apache.spark.streaming.kafka.HasOffsetRanges;
import org.apache.spark.streaming.kafka.KafkaCluster;
import org.apache.spark.streaming.kafka.KafkaUtils;
import org.apache.spark.streaming.kafka.OffsetRange;
import scala.collection.JavaConversions;
import scala.collection.immutable.Set;
import scala.util.Either;

/**
 * Spark Streaming's kafka-0-8. Usage: SparkApp ZOOKEEPER BROKERS GROUP TOPIC (receiver | direct)
 *
 * <p>The direct stream keeps its offsets with KafkaCluster, which commits them to ZooKeeper through a broker.
 */
public class SparkApp {
    public static void main(String[] args) throws InterruptedException {
        // A task may fail four times, as on a cluster.
        SparkConf spark = new SparkConf().setMaster("local[2,4]").setAppName(args[2]).set("spark.ui.enabled", "false")
            .set("spark.ui.showConsoleProgress", "false").set("spark.driver.host", "127.0.0.1");
        JavaStreamingContext job = new JavaStreamingContext(spark, Durations.seconds(3));
        Map<String, String> settings = new HashMap<>();
        settings.put("group.id", args[2]);
        settings.put("auto.offset.reset", "smallest");
        settings.put("fetch.wait.max.ms", "1000");
        if (args[4].equals("direct")) {
            settings.put("metadata.broker.list", args[1]);
            readDirectly(job, settings, args[2], args[3]);
        } else {
            settings.put("zookeeper.connect", args[0]);
            settings.put("zookeeper.session.timeout.ms", "30000");
            settings.put("auto.commit.interval.ms", "1000");
            KafkaUtils.createStream(job, String.class, String.class, StringDecoder.class, StringDecoder.class, settings,
                Collections.singletonMap(args[3], 1), StorageLevel.MEMORY_ONLY_SER()).foreachRDD(rdd -> print(rdd.values().collect()));
        }
        job.start();
        job.awaitTermination();
    }

    static void readDirectly(JavaStreamingContext job, Map<String, String> settings, String group, String topic) {
        KafkaCluster kafka = new KafkaCluster(immutable(settings));
        Set<TopicAndPartition> partitions = kafka.getPartitions(new Set.Set1<>(topic)).right().get();
        Map<TopicAndPartition, Long> from = new HashMap<>();
        JavaConversions.mapAsJavaMap(kafka.getEarliestLeaderOffsets(partitions).right().get()).forEach((p, first) -> from.put(p, first.offset()));
        Either<?, scala.collection.immutable.Map<TopicAndPartition, Object>> saved = kafka.getConsumerOffsets(group, partitions);
        if (saved.isRight()) {
            JavaConversions.mapAsJavaMap(saved.right().get()).forEach((p, offset) -> from.put(p, (Long) offset));
        }
        KafkaUtils.createDirectStream(job, String.class, String.class, StringDecoder.class, StringDecoder.class, String.class, settings, from,
            MessageAndMetadata::message).foreachRDD(rdd -> {
                print(rdd.collect());
                Map<TopicAndPartition, Object> done = new HashMap<>();
                for (OffsetRange range : ((HasOffsetRanges) rdd.rdd()).offsetRanges()) {
                    done.put(range.topicAndPartition(), range.untilOffset());
                }
                System.err.println("commit: " + kafka.setConsumerOffsets(group, immutable(done)));
            });
    }

    static void print(List<String> values) {
        values.forEach(value -> System.out.println("read " + value));
    }

    static <K, V> scala.collection.immutable.Map<K, V> immutable(Map<K, V> map) {
        scala.collection.immutable.Map<K, V> copy = new scala.collection.immutable.HashMap<>();
        for (Map.Entry<K, V> entry : map.entrySet()) {
            copy = copy.updated(entry.getKey(), entry.getValue());
        }
        return copy;
    }
}
