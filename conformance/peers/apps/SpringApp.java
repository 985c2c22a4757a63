import java.nio.charset.StandardCharsets;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.integration.kafka.core.DefaultConnectionFactory;
import org.springframework.integration.kafka.core.ZookeeperConfiguration;
import org.springframework.integration.kafka.listener.AbstractOffsetManager;
import org.springframework.integration.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.integration.kafka.listener.KafkaNativeOffsetManager;
import org.springframework.integration.kafka.listener.KafkaTopicOffsetManager;
import org.springframework.integration.kafka.listener.MessageListener;
import org.springframework.integration.kafka.support.ZookeeperConnect;

/**
 * spring-integration-kafka 1.x. Usage: SpringApp ZOOKEEPER BROKERS GROUP TOPIC [OFFSETS-TOPIC]
 *
 * <p>It commits to Kafka, or else to a compacted topic that it creates.
 */
public class SpringApp {
    public static void main(String[] args) throws Exception {
        ZookeeperConnect zookeeper = new ZookeeperConnect(args[0]);
        zookeeper.setZkSessionTimeout("30000");
        zookeeper.setZkConnectionTimeout("30000");
        ZookeeperConfiguration brokers = new ZookeeperConfiguration(zookeeper);
        brokers.afterPropertiesSet();
        DefaultConnectionFactory connections = new DefaultConnectionFactory(brokers);
        connections.afterPropertiesSet();
        AbstractOffsetManager offsets =
            args.length > 4 ? new KafkaTopicOffsetManager(zookeeper, args[4]) : new KafkaNativeOffsetManager(connections, zookeeper);
        offsets.setConsumerId(args[2]);
        ((InitializingBean) offsets).afterPropertiesSet();
        KafkaMessageListenerContainer container = new KafkaMessageListenerContainer(connections, args[3]);
        container.setOffsetManager(offsets);
        container.setMessageListener((MessageListener) m -> System.out.println("read " + StandardCharsets.UTF_8.decode(m.getMessage().payload())));
        container.start();
        Thread.currentThread().join();
    }
}
