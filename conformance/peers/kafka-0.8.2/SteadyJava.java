import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** A steady producer on kafka-clients 0.8.2 or later. Steady.java has the arguments. */
final class SteadyJava {
    public static void main(String[] args) {
        var steady = new Steady(args);
        steady.settings.put("bootstrap.servers", steady.addresses);
        steady.settings.put("key.serializer", ByteArraySerializer.class.getName());
        steady.settings.put("value.serializer", ByteArraySerializer.class.getName());
        var producer = new KafkaProducer<byte[], byte[]>(steady.settings);
        steady.run(number -> {
            var record = new ProducerRecord<byte[], byte[]>(steady.topic, steady.partition(number), null, steady.value(number));
            producer.send(record, (stored, error) -> {
                if (error == null) {
                    Steady.acked(number, stored.offset());
                } else {
                    Steady.failed(number, error);
                }
            });
        }, producer::close);
    }
}
