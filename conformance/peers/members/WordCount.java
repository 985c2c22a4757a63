import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;

/**
 * Counts the words of the topic "text" into the topic "counts" with Kafka Streams, and prints each change of its state.
 * Arguments: ADDRESS STATE-DIRECTORY. -Dgroup sets the application id. -DexactlyOnce=true uses transactions, and writes every count.
 * -DstreamsProtocol=true makes the group a streams group.
 */
final class WordCount {
    private WordCount() {}

    public static void main(String[] args) {
        var settings = new Properties();
        settings.put("application.id", System.getProperty("group", "wordcount"));
        settings.put("bootstrap.servers", args[0]);
        settings.put("state.dir", args[1]);
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        settings.put("commit.interval.ms", "200");
        settings.put("repartition.purge.interval.ms", "1000");
        if (Boolean.getBoolean("streamsProtocol")) {
            settings.put("group.protocol", "streams");
        } else {
            settings.put("session.timeout.ms", "10000");
            settings.put("heartbeat.interval.ms", "500");
        }
        if (Boolean.getBoolean("exactlyOnce")) {
            settings.put("processing.guarantee", "exactly_once_v2");
            settings.put("statestore.cache.max.bytes", "0");
        }

        var builder = new StreamsBuilder();
        builder.<String, String>stream("text")
            .flatMapValues(line -> List.of(line.split(" ")))
            .groupBy((key, word) -> word)
            .count(Materialized.as("words"))
            .toStream()
            .mapValues(count -> Long.toString(count))
            .to("counts");

        var streams = new KafkaStreams(builder.build(), settings);
        streams.setStateListener((now, before) -> System.out.println(now));
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
