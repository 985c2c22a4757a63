import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** Four transactions with kafka-clients 0.11 or later. conformance/transactions_clients_test.go describes them. */
final class Transact {
    private Transact() {}

    public static void main(String[] args) throws InterruptedException, ExecutionException, ReflectiveOperationException {
        String name = args[1];
        var settings = new Properties();
        settings.put("bootstrap.servers", args[0]);
        settings.put("transactional.id", name);
        Object group = group(name);
        var sendOffsets = KafkaProducer.class.getMethod("sendOffsetsToTransaction", Map.class, group.getClass());
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            for (int n = 1; n <= 4; n++) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(name, Integer.toString(n))).get();
                sendOffsets.invoke(producer, Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(n)), group);
                if (n % 2 == 1) producer.commitTransaction();
                else producer.abortTransaction();
            }
        }
    }

    /** Old clients take a group's name, and new ones only its metadata. */
    private static Object group(String name) throws ReflectiveOperationException {
        try {
            return Class.forName("org.apache.kafka.clients.consumer.ConsumerGroupMetadata").getConstructor(String.class).newInstance(name);
        } catch (ClassNotFoundException e) {
            return name;
        }
    }
}
