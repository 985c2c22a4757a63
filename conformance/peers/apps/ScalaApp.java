import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.Properties;
import kafka.consumer.Consumer;
import kafka.consumer.ConsumerConfig;
import kafka.consumer.ConsumerIterator;
import kafka.javaapi.consumer.ConsumerConnector;

/** The high-level consumer of Kafka 0.8.0 to 1.1. Usage: ScalaApp ZOOKEEPER BROKERS GROUP TOPIC */
public class ScalaApp {
    public static void main(String[] args) {
        Properties settings = new Properties();
        settings.put("zookeeper.connect", args[0]);
        settings.put("zookeeper.session.timeout.ms", "30000");
        settings.put("zookeeper.connection.timeout.ms", "60000");
        settings.put("group.id", args[2]);
        settings.put("auto.offset.reset", "smallest");
        settings.put("auto.commit.interval.ms", "1000");
        settings.put("fetch.wait.max.ms", "1000");
        ConsumerConnector connector = Consumer.createJavaConsumerConnector(new ConsumerConfig(settings));
        Runtime.getRuntime().addShutdownHook(new Thread(connector::shutdown));
        ConsumerIterator<byte[], byte[]> records =
            connector.createMessageStreams(Collections.singletonMap(args[3], 1)).get(args[3]).get(0).iterator();
        while (records.hasNext()) {
            System.out.println("read " + new String(records.next().message(), StandardCharsets.UTF_8));
        }
    }
}
