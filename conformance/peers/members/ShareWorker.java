import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A share worker on kafka-clients 4.4, as conformance/share_workers_test.go describes it. Its arguments are GROUP,... NAME=VALUE... */
final class ShareWorker {
    public static void main(String[] args) {
        for (String group : args[0].split(",")) {
            var settings = new Properties();
            settings.put("group.id", group);
            for (String setting : List.of(args).subList(1, args.length)) {
                String[] parts = setting.split("=", 2);
                settings.put(parts[0], parts[1]);
            }
            new Thread(() -> work(group, settings)).start();
        }
    }

    private static void work(String group, Properties settings) {
        boolean explicit = "explicit".equals(settings.get("share.acknowledgement.mode"));
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.setAcknowledgementCommitCallback((offsets, e) -> {
                if (e != null) System.out.println(group + " acknowledge: " + e);
            });
            consumer.subscribe(List.of("jobs"));
            while (true) {
                try {
                    for (var r : consumer.poll(Duration.ofSeconds(1))) {
                        boolean release = explicit && r.offset() % 7 == 6 && r.deliveryCount().orElseThrow() == 1;
                        if (!release) System.out.println(group + " " + r.value());
                        if (explicit) consumer.acknowledge(r, release ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                    }
                    pause();
                    if (explicit) consumer.commitSync();
                } catch (RuntimeException e) {
                    System.out.println(group + " poll: " + e);
                    pause();
                }
            }
        }
    }

    private static void pause() {
        LockSupport.parkNanos(Duration.ofMillis(100).toNanos());
    }
}
