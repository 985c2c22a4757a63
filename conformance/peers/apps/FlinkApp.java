import java.util.Properties;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.connectors.kafka.FlinkKafkaConsumer08;

/** Flink's connector 0.8, with a checkpoint every 2 s. Usage: FlinkApp ZOOKEEPER BROKERS GROUP TOPIC */
public class FlinkApp {
    public static void main(String[] args) throws Exception {
        Configuration flink = new Configuration();
        flink.setString("taskmanager.memory.size", "16m");
        StreamExecutionEnvironment job = StreamExecutionEnvironment.createLocalEnvironment(2, flink);
        job.enableCheckpointing(2000);
        Properties settings = new Properties();
        settings.put("zookeeper.connect", args[0]);
        settings.put("bootstrap.servers", args[1]);
        settings.put("group.id", args[2]);
        settings.put("auto.offset.reset", "smallest");
        settings.put("fetch.wait.max.ms", "1000");
        job.addSource(new FlinkKafkaConsumer08<>(args[3], new SimpleStringSchema(), settings)).map(value -> "read " + value).setParallelism(1)
            .print().setParallelism(1);
        job.execute(args[2]);
    }
}
