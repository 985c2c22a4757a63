import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Members with stock settings. bench/figures/groups_herd.go describes the arguments and the output. */
final class Herd implements ConsumerRebalanceListener {
    private final String name;
    private final Set<TopicPartition> unread = new HashSet<>();

    private Herd(String name) {
        this.name = name;
    }

    public static void main(String[] args) {
        var settings = new Properties();
        settings.put("bootstrap.servers", args[0]);
        settings.put("group.id", args[1]);
        if (args[3].equals("consumer")) settings.put("group.protocol", "consumer");
        if (args[3].equals("cooperative")) settings.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
        new BufferedReader(new InputStreamReader(System.in)).lines()
            .forEach(name -> new Thread(() -> new Herd(name).consume(settings, args[2])).start());
    }

    private void consume(Properties settings, String topic) {
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic), this);
            while (true) {
                say("read", consumer.poll(Duration.ofMillis(100)).partitions().stream().filter(unread::remove).toList());
            }
        }
    }

    private void say(String verb, Collection<TopicPartition> partitions) {
        if (partitions.isEmpty()) return;
        var line = new StringBuilder(verb + " " + name);
        partitions.forEach(p -> line.append(' ').append(p.partition()));
        System.out.println(line);
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        unread.addAll(partitions);
        say("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        say("revoked", partitions);
    }
}
