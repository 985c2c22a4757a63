import java.util.Arrays;
import org.apache.storm.Config;
import org.apache.storm.LocalCluster;
import org.apache.storm.kafka.KafkaSpout;
import org.apache.storm.kafka.SpoutConfig;
import org.apache.storm.kafka.StringScheme;
import org.apache.storm.kafka.ZkHosts;
import org.apache.storm.spout.SchemeAsMultiScheme;
import org.apache.storm.topology.BasicOutputCollector;
import org.apache.storm.topology.OutputFieldsDeclarer;
import org.apache.storm.topology.TopologyBuilder;
import org.apache.storm.topology.base.BaseBasicBolt;
import org.apache.storm.tuple.Tuple;

/**
 * The spout of storm-kafka in a local cluster. Usage: StormApp ZOOKEEPER BROKERS ID TOPIC HOSTS PORT STORM-PORT START
 *
 * <p>It finds the brokers in ZOOKEEPER. The ZooKeeper at the comma-separated HOSTS and PORT has the spout's
 * offsets below /kafkastorm, and the one at STORM-PORT of 127.0.0.1 has Storm's own state.
 * START is the spout's startOffsetTime: -2 for the log's start, and -1 for its end.
 */
public class StormApp {
    /** Prints each value. */
    public static class Print extends BaseBasicBolt {
        private static final long serialVersionUID = 1;

        @Override
        public void execute(Tuple tuple, BasicOutputCollector out) {
            System.out.println("read " + tuple.getString(0));
        }

        @Override
        public void declareOutputFields(OutputFieldsDeclarer fields) {}
    }

    public static void main(String[] args) throws InterruptedException {
        System.setProperty("storm.options", "storm.zookeeper.root=/storm-" + System.currentTimeMillis());
        SpoutConfig spout = new SpoutConfig(new ZkHosts(args[0]), args[3], "/kafkastorm", args[2]);
        spout.scheme = new SchemeAsMultiScheme(new StringScheme());
        spout.zkServers = Arrays.asList(args[4].split(","));
        spout.zkPort = Integer.valueOf(args[5]);
        spout.startOffsetTime = Long.parseLong(args[7]);
        TopologyBuilder topology = new TopologyBuilder();
        topology.setSpout("kafka", new KafkaSpout(spout), 2);
        topology.setBolt("print", new Print()).shuffleGrouping("kafka");
        Config storm = new Config();
        storm.put(Config.TOPOLOGY_SLEEP_SPOUT_WAIT_STRATEGY_TIME_MS, 200); // these two only spare the processor
        storm.put(Config.TOPOLOGY_DISRUPTOR_BATCH_TIMEOUT_MILLIS, 100);
        new LocalCluster("127.0.0.1", Long.valueOf(args[6])).submitTopology(args[2], storm, topology.createTopology());
        Thread.currentThread().join();
    }
}
