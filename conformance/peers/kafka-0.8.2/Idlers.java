import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import kafka.consumer.Consumer;
import kafka.consumer.ConsumerConfig;

/**
 * Consumers of Kafka 0.8.0 to 1.1 that only own partitions, many in one process.
 *
 * <p>Usage: Idlers ZOOKEEPER GROUP/STRATEGY/ID/TOPIC=STREAMS,... ...
 *
 * <p>It prints "started" when each has finished its first rebalance.
 */
public class Idlers {
    public static void main(String[] args) throws InterruptedException {
        for (int i = 1; i < args.length; i++) {
            String[] words = args[i].split("/");
            Properties settings = new Properties();
            settings.put("zookeeper.connect", args[0]);
            settings.put("group.id", words[0]);
            settings.put("partition.assignment.strategy", words[1]);
            settings.put("consumer.id", words[2]);
            settings.put("zookeeper.session.timeout.ms", "30000");
            settings.put("zookeeper.connection.timeout.ms", "60000");
            settings.put("rebalance.backoff.ms", "200");
            settings.put("rebalance.max.retries", "300");
            Map<String, Integer> streams = new HashMap<>();
            for (String topic : words[3].split(",")) {
                streams.put(topic.split("=")[0], Integer.valueOf(topic.split("=")[1]));
            }
            Consumer.createJavaConsumerConnector(new ConsumerConfig(settings)).createMessageStreams(streams);
        }
        System.out.println("started");
        Thread.currentThread().join();
    }
}
