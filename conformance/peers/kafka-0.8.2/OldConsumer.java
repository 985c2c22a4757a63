import java.io.FileReader;
import java.io.IOException;
import java.io.Reader;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import kafka.consumer.Consumer;
import kafka.consumer.ConsumerConfig;
import kafka.consumer.ConsumerIterator;
import kafka.consumer.KafkaStream;
import kafka.consumer.Whitelist;
import kafka.javaapi.consumer.ConsumerConnector;
import kafka.message.MessageAndMetadata;

/**
 * An application on the high-level consumer of Kafka 0.8.2.2. Unlike ConsoleConsumer it can
 * subscribe to a list of topics, have several streams, and print offsets.
 *
 * <p>Usage: OldConsumer PROPERTIES STREAMS (topics A,B | whitelist REGEX)
 *
 * <p>It prints "topic partition offset value" for each record, followed by the time in microseconds
 * with -Dtimed=true. On SIGTERM it commits and leaves.
 */
public class OldConsumer {
    private static final boolean TIMED = Boolean.getBoolean("timed");
    private static boolean leaving; // guarded by the class

    public static void main(String[] args) throws IOException {
        Properties settings = new Properties();
        try (Reader file = new FileReader(args[0], StandardCharsets.UTF_8)) {
            settings.load(file);
        }
        Thread.currentThread().setUncaughtExceptionHandler(OldConsumer::fail);
        ConsumerConnector connector = Consumer.createJavaConsumerConnector(new ConsumerConfig(settings));
        List<Thread> readers = new ArrayList<>();
        for (KafkaStream<byte[], byte[]> stream : subscribe(connector, Integer.parseInt(args[1]), args[2], args[3])) {
            Thread reader = new Thread(() -> print(stream));
            reader.setUncaughtExceptionHandler(OldConsumer::fail);
            readers.add(reader);
        }
        Runtime.getRuntime().addShutdownHook(new Thread(() -> leave(connector, readers)));
        readers.forEach(Thread::start);
    }

    static List<KafkaStream<byte[], byte[]>> subscribe(ConsumerConnector connector, int count, String kind, String topics) {
        if (kind.equals("whitelist")) {
            return connector.createMessageStreamsByFilter(new Whitelist(topics), count);
        }
        Map<String, Integer> counts = new HashMap<>();
        for (String topic : topics.split(",")) {
            counts.put(topic, count);
        }
        List<KafkaStream<byte[], byte[]>> streams = new ArrayList<>();
        connector.createMessageStreams(counts).values().forEach(streams::addAll);
        return streams;
    }

    static void print(KafkaStream<byte[], byte[]> stream) {
        ConsumerIterator<byte[], byte[]> records = stream.iterator();
        while (records.hasNext()) {
            synchronized (OldConsumer.class) {
                if (leaving) return;
                MessageAndMetadata<byte[], byte[]> record = records.next();
                String value = new String(record.message(), StandardCharsets.UTF_8);
                if (TIMED) value += " " + ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
                System.out.print(record.topic() + " " + record.partition() + " " + record.offset() + " " + value + "\n");
            }
        }
    }

    /** Stops the readers first. They would otherwise finish their chunks after the last commit. */
    static void leave(ConsumerConnector connector, List<Thread> readers) {
        synchronized (OldConsumer.class) {
            leaving = true;
        }
        connector.shutdown();
        try {
            for (Thread reader : readers) {
                reader.join();
            }
        } catch (InterruptedException e) {
            fail(Thread.currentThread(), e);
        }
        Runtime.getRuntime().halt(0);
    }

    /** Ends the process, which the connector's threads would keep alive. */
    static void fail(Thread thread, Throwable cause) {
        cause.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
