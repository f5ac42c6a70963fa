import com.amazonaws.ClientConfiguration;
import com.amazonaws.auth.EnvironmentVariableCredentialsProvider;
import com.amazonaws.regions.RegionUtils;
import com.amazonaws.regions.Regions;
import com.amazonaws.services.kinesis.model.Record;
import com.amazonaws.services.kinesis.model.ShardIteratorType;
import java.io.Serializable;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.Date;
import java.util.List;
import org.apache.storm.Config;
import org.apache.storm.LocalCluster;
import org.apache.storm.kinesis.spout.*;
import org.apache.storm.topology.*;
import org.apache.storm.topology.base.BaseBasicBolt;
import org.apache.storm.tuple.*;
import org.apache.storm.utils.VersionInfo;

/** A Storm topology for spout.py. It refuses to start unless reader.sh has redirected Kinesis. */
public class Reader {
    public static void main(String[] arguments) throws Exception {
        String node = URI.create(System.getenv("WALK_TLS_URL")).getAuthority();
        if (!node.equals(RegionUtils.getRegion("us-east-1").getServiceEndpoint("kinesis"))) {
            throw new IllegalStateException("kinesis is not redirected");
        }
        System.out.println("version " + VersionInfo.getVersion());
        // This is the ZooKeeper that LocalCluster starts.
        ZkInfo offsets = new ZkInfo("127.0.0.1:2000", "/offsets", 20000, 15000, 1000L, 3, 2000);
        KinesisConnectionInfo connection = new KinesisConnectionInfo(
                new EnvironmentVariableCredentialsProvider(), new ClientConfiguration(), Regions.US_EAST_1, 1000);
        TopologyBuilder topology = new TopologyBuilder();
        topology.setSpout("records", new KinesisSpout(new KinesisConfig(arguments[0], ShardIteratorType.TRIM_HORIZON,
                new Mapper(), new Date(), new ExponentialBackoffRetrier(), offsets, connection, 10000L)));
        topology.setBolt("printer", new Printer()).globalGrouping("records");
        Config settings = new Config();
        settings.put(Config.TOPOLOGY_SLEEP_SPOUT_WAIT_STRATEGY_TIME_MS, 200);
        new LocalCluster().submitTopology("reader", settings, topology.createTopology());
        System.in.read();
        Runtime.getRuntime().halt(0);
    }

    static class Mapper implements RecordToTupleMapper, Serializable {
        public Fields getOutputFields() {
            return new Fields("data");
        }

        public List<Object> getTuple(Record record) {
            return new Values(StandardCharsets.UTF_8.decode(record.getData().duplicate()).toString());
        }
    }

    /** Prints every tuple, and fails the first. */
    static class Printer extends BaseBasicBolt {
        private String failed;

        public void execute(Tuple tuple, BasicOutputCollector collector) {
            String data = tuple.getString(0);
            System.out.println((data.equals(failed) ? "replayed " : "record ") + data);
            if (failed == null) {
                failed = data;
                throw new FailedException();
            }
        }

        public void declareOutputFields(OutputFieldsDeclarer declarer) {}
    }
}
