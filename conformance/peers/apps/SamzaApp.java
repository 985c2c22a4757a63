import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Arrays;
import org.apache.samza.job.JobRunner;
import org.apache.samza.system.IncomingMessageEnvelope;
import org.apache.samza.task.MessageCollector;
import org.apache.samza.task.StreamTask;
import org.apache.samza.task.TaskCoordinator;

/** A Samza job with checkpoints in Kafka. Usage: SamzaApp ZOOKEEPER BROKERS JOB TOPIC */
public class SamzaApp implements StreamTask {
    @Override
    public void process(IncomingMessageEnvelope record, MessageCollector out, TaskCoordinator coordinator) {
        System.out.println("read " + new String((byte[]) record.getMessage(), StandardCharsets.UTF_8));
    }

    public static void main(String[] args) throws IOException {
        Path config = Files.write(Paths.get(args[2] + ".properties"), Arrays.asList(
            "job.factory.class=org.apache.samza.job.local.ThreadJobFactory", "job.name=" + args[2],
            "job.coordinator.system=k", "job.coordinator.replication.factor=1",
            "task.class=SamzaApp", "task.inputs=k." + args[3], "task.commit.ms=2000",
            "task.checkpoint.factory=org.apache.samza.checkpoint.kafka.KafkaCheckpointManagerFactory",
            "task.checkpoint.system=k", "task.checkpoint.replication.factor=1",
            "systems.k.samza.factory=org.apache.samza.system.kafka.KafkaSystemFactory", "systems.k.samza.offset.default=oldest",
            "systems.k.consumer.zookeeper.connect=" + args[0], "systems.k.producer.bootstrap.servers=" + args[1]));
        JobRunner.main(new String[] {"--config-path=" + config.toUri()});
    }
}
