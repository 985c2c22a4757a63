import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;

/** The Java consumer of any version since 0.9, with partitions that it assigns to itself. */
class Read {
    public static void main(String[] args) throws Exception {
        Properties p = new Properties();
        p.put("bootstrap.servers", args[0]);
        p.put("group.id", "java"); // 0.9 and 0.10 look for committed offsets in any case
        p.put("enable.auto.commit", "false");
        p.put("auto.offset.reset", "earliest");
        p.put("key.deserializer", "org.apache.kafka.common.serialization.ByteArrayDeserializer");
        p.put("value.deserializer", "org.apache.kafka.common.serialization.ByteArrayDeserializer");
        try (var consumer = new KafkaConsumer<byte[], byte[]>(p)) {
            if (args.length > 1) System.out.println(pass(consumer, new TopicPartition(args[1], 0)));
            else for (var group : Line.spansByGroup().entrySet()) read(consumer, group.getKey(), group.getValue());
        }
    }

    /** Polls a partition without records until the position has left offset 0, and returns the position. */
    static long pass(KafkaConsumer<byte[], byte[]> consumer, TopicPartition partition) throws Exception {
        consumer.assign(List.of(partition));
        for (long end = end(); consumer.position(partition) == 0 && System.currentTimeMillis() < end;) poll(consumer);
        return consumer.position(partition);
    }

    static void read(KafkaConsumer<byte[], byte[]> consumer, String group, List<Line.Span> spans) throws Exception {
        int left = 0;
        var partitions = new ArrayList<TopicPartition>();
        for (var s : spans) {
            partitions.add(new TopicPartition(s.topic(), s.partition()));
            left += s.count();
        }
        consumer.assign(partitions);
        for (var s : spans) if (s.from() >= 0) consumer.seek(new TopicPartition(s.topic(), s.partition()), s.from());
        if (left == 0) {
            System.out.println(group + " error " + refusal(consumer));
            return;
        }
        var out = new StringBuilder();
        try {
            for (long end = end(); System.currentTimeMillis() < end;) {
                for (var r : poll(consumer)) {
                    out.append(line(r)).append('\n');
                    if (--left == 0) end = 0;
                    else end = end();
                }
            }
        } catch (RuntimeException e) {
            out.append(group).append(" error ").append(e.toString().replace('\n', ' ')).append('\n');
        }
        System.out.print(out);
    }

    /** What the client says of a topic that it cannot read. Before 1.0 it only logs that, and asks again without an end. */
    static String refusal(KafkaConsumer<byte[], byte[]> consumer) throws Exception {
        var err = System.err;
        var log = new ByteArrayOutputStream();
        System.setErr(new PrintStream(log, true));
        try {
            for (long end = end(); System.currentTimeMillis() < end;) {
                for (var r : poll(consumer)) return "none, but " + line(r);
                var said = Pattern.compile("Unexpected error code.*").matcher(log.toString());
                if (said.find()) return said.group();
            }
            return "none, but " + log.toString().replace('\n', ' ');
        } catch (RuntimeException e) {
            return e.toString().replace('\n', ' ');
        } finally {
            System.setErr(err);
        }
    }

    static long end() { return System.currentTimeMillis() + 30000; }

    /** Kafka 2.0 brought poll(Duration), and 4.0 took poll(long) away. */
    @SuppressWarnings("unchecked")
    static ConsumerRecords<byte[], byte[]> poll(KafkaConsumer<byte[], byte[]> consumer) throws Exception {
        try {
            try {
                return (ConsumerRecords<byte[], byte[]>) KafkaConsumer.class.getMethod("poll", Duration.class).invoke(consumer, Duration.ofSeconds(1));
            } catch (NoSuchMethodException e) {
                return (ConsumerRecords<byte[], byte[]>) KafkaConsumer.class.getMethod("poll", long.class).invoke(consumer, 1000L);
            }
        } catch (java.lang.reflect.InvocationTargetException e) {
            throw (RuntimeException) e.getCause();
        }
    }

    /** A record; what this version has no method for is "?". */
    static String line(ConsumerRecord<byte[], byte[]> r) throws Exception {
        var out = new StringBuilder(r.topic() + " " + r.partition() + " " + r.offset() + " ");
        var methods = new HashSet<String>();
        for (var m : ConsumerRecord.class.getMethods()) methods.add(m.getName());
        out.append(methods.contains("timestamp") ? ConsumerRecord.class.getMethod("timestamp").invoke(r) : "?");
        out.append(' ').append(Line.text(r.key())).append(' ').append(Line.text(r.value()));
        if (!methods.contains("headers")) return out.toString();
        var type = Class.forName("org.apache.kafka.common.header.Header");
        for (Object h : (Iterable<?>) ConsumerRecord.class.getMethod("headers").invoke(r)) {
            out.append(' ').append(Line.text(((String) type.getMethod("key").invoke(h)).getBytes(java.nio.charset.StandardCharsets.UTF_8)))
                .append('=').append(Line.text((byte[]) type.getMethod("value").invoke(h)));
        }
        return out.toString();
    }
}
