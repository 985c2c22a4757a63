import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A copier on kafka-clients 4.4. conformance/login_copiers_test.go describes the arguments. */
final class Copier {
    public static void main(String[] args) throws InterruptedException, ExecutionException {
        var settings = new Properties();
        settings.put("group.id", args[0]);
        settings.put("enable.auto.commit", "false");
        settings.put("auto.offset.reset", "earliest");
        // With more, the producer may stall when it renews its session, also on Kafka; see docs/compatibility.md.
        settings.put("max.in.flight.requests.per.connection", "1");
        for (String setting : List.of(args).subList(4, args.length)) {
            String[] parts = setting.split("=", 2);
            settings.put(parts[0], parts[1]);
        }
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
             var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            consumer.subscribe(List.of(args[1]));
            for (int left = Integer.parseInt(args[3]); left > 0;) {
                var sent = new ArrayList<Future<?>>();
                for (var r : consumer.poll(Duration.ofSeconds(1))) sent.add(producer.send(new ProducerRecord<>(args[2], r.value())));
                for (var answer : sent) answer.get();
                if (!sent.isEmpty()) consumer.commitSync();
                left -= sent.size();
            }
        }
    }
}
