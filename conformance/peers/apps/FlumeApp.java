import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Arrays;
import org.apache.flume.Event;
import org.apache.flume.Transaction;
import org.apache.flume.node.Application;
import org.apache.flume.sink.AbstractSink;

/** A Flume agent with the Kafka source. This class is its sink. Usage: FlumeApp ZOOKEEPER BROKERS GROUP TOPIC */
public class FlumeApp extends AbstractSink {
    @Override
    public Status process() {
        Transaction transaction = getChannel().getTransaction();
        transaction.begin();
        Event event = getChannel().take();
        if (event != null) {
            System.out.println("read " + new String(event.getBody(), StandardCharsets.UTF_8));
        }
        transaction.commit();
        transaction.close();
        return Status.READY;
    }

    public static void main(String[] args) throws IOException {
        Path config = Files.write(Paths.get(args[2] + ".properties"), Arrays.asList(
            "a.sources=s", "a.channels=c", "a.sinks=k",
            "a.channels.c.type=memory", "a.channels.c.capacity=10000", "a.channels.c.transactionCapacity=1000",
            "a.sinks.k.type=FlumeApp", "a.sinks.k.channel=c",
            "a.sources.s.channels=c", "a.sources.s.type=org.apache.flume.source.kafka.KafkaSource",
            "a.sources.s.zookeeperConnect=" + args[0], "a.sources.s.groupId=" + args[2], "a.sources.s.topic=" + args[3],
            "a.sources.s.kafka.auto.offset.reset=smallest", "a.sources.s.kafka.zookeeper.session.timeout.ms=30000"));
        Application.main(new String[] {"-n", "a", "-f", config.toString(), "--no-reload-conf"});
    }
}
