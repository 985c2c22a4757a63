import kafka.javaapi.producer.Producer;
import kafka.producer.KeyedMessage;
import kafka.producer.ProducerConfig;

/** A steady producer on the Scala client of Kafka 0.8.2.2. Steady.java has the arguments. */
final class SteadyScala {
    public static void main(String[] args) {
        var steady = new Steady(args);
        steady.settings.put("metadata.broker.list", steady.addresses);
        var producer = new Producer<byte[], byte[]>(new ProducerConfig(steady.settings));
        steady.run(number -> {
            // The default partitioner takes the hash code of the partition key, which is the number itself.
            producer.send(new KeyedMessage<byte[], byte[]>(steady.topic, null, steady.partition(number), steady.value(number)));
            Steady.acked(number, -1);
        }, producer::close);
    }
}
