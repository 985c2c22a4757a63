import java.io.PrintStream;
import java.lang.reflect.Field;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A group member on kafka-clients 0.9, 0.10 or 4.4. Reflection bridges the calls in which they differ.
 * conformance/group_members_test.go describes the arguments and the output.
 */
final class Member implements ConsumerRebalanceListener {
    private static final boolean OLD = Arrays.stream(KafkaConsumer.class.getMethods()).noneMatch(m -> m.getName().equals("groupMetadata"));
    private static final Map<String, String> ASSIGNORS = Map.of(
        "range", "RangeAssignor",
        "roundrobin", "RoundRobinAssignor",
        "sticky", "StickyAssignor",
        "cooperative-sticky", "CooperativeStickyAssignor");

    private final KafkaConsumer<String, String> consumer;
    private final PrintStream out;
    private final Map<TopicPartition, OffsetAndMetadata> uncommitted = new HashMap<>();
    private volatile boolean stopping;

    Member(Properties settings, PrintStream out) {
        this.out = out;
        consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    public static void main(String[] args) throws ReflectiveOperationException {
        new Member(settings(args), System.out).consume(args[2]);
    }

    static Properties settings(String[] args) {
        var settings = new Properties();
        settings.put("bootstrap.servers", args[0]);
        settings.put("group.id", args[1]);
        settings.put("client.id", args[3]);
        if (args[4].startsWith("server-")) {
            settings.put("group.protocol", "consumer");
            settings.put("group.remote.assignor", args[4].substring("server-".length()));
        } else {
            settings.put("partition.assignment.strategy", "org.apache.kafka.clients.consumer." + ASSIGNORS.get(args[4]));
            settings.put("session.timeout.ms", args[5]);
            settings.put("heartbeat.interval.ms", "500");
            // Java 4 otherwise forgets its metadata while no daemon answers, and a leader then asks for a rebalance.
            if (!args[6].isEmpty() || Boolean.getBoolean("keepsMetadata")) settings.put("metadata.recovery.strategy", "none");
        }
        if (!args[6].isEmpty()) settings.put("group.instance.id", args[6]);
        if (OLD) settings.put("request.timeout.ms", "305000"); // must exceed the session timeout
        settings.put("enable.auto.commit", "false");
        settings.put("auto.offset.reset", "earliest");
        return settings;
    }

    void consume(String topic) throws ReflectiveOperationException {
        var closed = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping = true;
            closed.join();
        }));
        try (consumer) {
            subscribe(topic);
            while (!stopping) {
                for (var r : poll()) {
                    long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
                    out.println("read " + r.partition() + " " + r.offset() + " " + r.value() + " " + now);
                    uncommitted.put(new TopicPartition(r.topic(), r.partition()), new OffsetAndMetadata(r.offset() + 1));
                }
                commit();
            }
        } finally {
            closed.complete(null);
        }
    }

    private void subscribe(String topic) throws ReflectiveOperationException {
        if (!topic.startsWith("^")) {
            consumer.subscribe(List.of(topic.split(",")), this);
            return;
        }
        var pattern = Class.forName("org.apache.kafka.clients.consumer.SubscriptionPattern");
        KafkaConsumer.class.getMethod("subscribe", pattern, ConsumerRebalanceListener.class)
            .invoke(consumer, pattern.getConstructor(String.class).newInstance(topic), this);
    }

    private ConsumerRecords<?, ?> poll() throws ReflectiveOperationException {
        var poll = KafkaConsumer.class.getMethod("poll", OLD ? long.class : Duration.class);
        return (ConsumerRecords<?, ?>) poll.invoke(consumer, OLD ? 200L : Duration.ofMillis(200));
    }

    private void commit() {
        if (uncommitted.isEmpty()) return;
        var next = new HashMap<>(uncommitted);
        try {
            consumer.commitSync(next);
            uncommitted.clear();
            next.forEach((p, o) -> out.println("committed " + p.partition() + " " + o.offset()));
        } catch (KafkaException e) {
            System.err.println("commit: " + e);
        }
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        commit();
        uncommitted.keySet().removeAll(partitions);
    }

    /** Overrides a method that the old versions lack. */
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        uncommitted.clear();
        out.println("lost");
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        try {
            out.println("assigned " + generation());
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException("read the generation", e);
        }
    }

    private Object generation() throws ReflectiveOperationException {
        if (!OLD) {
            Object metadata = KafkaConsumer.class.getMethod("groupMetadata").invoke(consumer);
            return metadata.getClass().getMethod("generationId").invoke(metadata);
        }
        Object coordinator = field(KafkaConsumer.class, "coordinator", consumer);
        Object generation = field(coordinator.getClass().getSuperclass(), "generation", coordinator);
        return generation instanceof Integer ? generation : field(generation.getClass(), "generationId", generation);
    }

    private static Object field(Class<?> type, String name, Object of) throws ReflectiveOperationException {
        Field field = type.getDeclaredField(name);
        field.setAccessible(true);
        return field.get(of);
    }
}
