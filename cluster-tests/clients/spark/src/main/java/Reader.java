import com.amazonaws.regions.RegionUtils;
import java.net.URI;
import java.util.List;
import org.apache.spark.SparkConf;
import org.apache.spark.storage.StorageLevel;
import org.apache.spark.streaming.Durations;
import org.apache.spark.streaming.api.java.JavaDStream;
import org.apache.spark.streaming.api.java.JavaStreamingContext;
import org.apache.spark.streaming.kinesis.KinesisInitialPositions;
import org.apache.spark.streaming.kinesis.KinesisInputDStream;
import scala.reflect.ClassTag;

/** A consumer of Spark DStreams for connector.py. It refuses to start unless reader.sh has redirected every service. */
public class Reader {
    public static void main(String[] arguments) throws Exception {
        String node = URI.create(System.getenv("WALK_TLS_URL")).getAuthority();
        for (String service : List.of("kinesis", "dynamodb", "monitoring", "sts")) {
            if (!node.equals(RegionUtils.getRegion("us-east-1").getServiceEndpoint(service))) {
                throw new IllegalStateException(service + " is not redirected");
            }
        }
        var settings = new SparkConf().setMaster("local[2]").setAppName("walk").set("spark.ui.enabled", "false");
        var spark = new JavaStreamingContext(settings, Durations.seconds(1));
        spark.sparkContext().setLogLevel("WARN");
        System.out.println("version " + spark.sparkContext().version());
        var records = KinesisInputDStream.builder().streamingContext(spark)
                .endpointUrl(System.getenv("AWS_ENDPOINT_URL")).regionName("us-east-1")
                .streamName(arguments[0]).checkpointAppName(arguments[0])
                .initialPosition(new KinesisInitialPositions.TrimHorizon())
                .storageLevel(StorageLevel.MEMORY_ONLY()).build();
        new JavaDStream<byte[]>(records, ClassTag.apply(byte[].class)).foreachRDD(batch -> {
            batch.collect().forEach(data -> System.out.println("record " + new String(data)));
        });
        spark.start();
        System.in.readAllBytes();
        spark.stop(true, true);
        System.exit(0);
    }
}
