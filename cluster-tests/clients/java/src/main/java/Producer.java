import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.services.kinesis.KinesisClient;
import software.amazon.awssdk.services.kinesis.model.HashKeyRange;
import software.amazon.awssdk.services.kinesis.model.Shard;
import software.amazon.kinesis.producer.KinesisProducer;
import software.amazon.kinesis.producer.KinesisProducerConfiguration;
import software.amazon.kinesis.producer.UserRecordResult;
import software.amazon.kinesis.retrieval.AggregatorUtil;
import software.amazon.kinesis.retrieval.KinesisClientRecord;

/**
 * Lets the Kinesis Producer Library put records, which it gathers into larger ones. Its native daemon speaks TLS only:
 * WALK_TLS_URL names the node's TLS port. On a secured cluster it verifies the certificate, and has a key of its own.
 */
public final class Producer {
    static final URI TLS = URI.create(System.getenv("WALK_TLS_URL"));

    public static void main(String[] arguments) throws Exception {
        String stream = arguments[0];
        Walk.say("version " + Walk.versionOf("amazon-kinesis-producer"));
        try (KinesisClient kinesis = KinesisClient.builder().endpointOverride(Walk.ENDPOINT).build()) {
            Walk walk = new Walk(kinesis, stream);
            Walk.say("step create a stream");
            walk.create();

            Walk.say("step put records");
            KinesisProducer producer = new KinesisProducer(settings());
            put(producer, walk, "first");
            Walk.say("halfway");
            System.in.read();
            put(producer, walk, "second");

            Walk.say("step put through a split");
            walk.split();
            put(producer, walk, "third");
            producer.destroy();

            Walk.say("step read them");
            Walk.check(readAll(walk), walk.sent);
            walk.delete();
        }
        System.exit(0);
    }

    static KinesisProducerConfiguration settings() {
        var settings = new KinesisProducerConfiguration()
                .setRegion(System.getenv("AWS_REGION"))
                .setKinesisEndpoint(TLS.getHost()).setKinesisPort(TLS.getPort())
                .setCloudwatchEndpoint(TLS.getHost()).setCloudwatchPort(TLS.getPort())
                .setMetricsLevel("detailed").setMetricsUploadDelay(1000);
        String keyId = System.getenv("WALK_PRODUCER_KEY_ID");
        if (keyId == null) {
            return settings.setVerifyCertificate(false);
        }
        var key = AwsBasicCredentials.create(keyId, System.getenv("WALK_PRODUCER_SECRET"));
        return settings.setCredentialsProvider(StaticCredentialsProvider.create(key))
                .setCaCertFile(System.getenv("AWS_CA_BUNDLE"));
    }

    /** Puts two records of each key, which the library may gather into one; the second once the first is stored. */
    static void put(KinesisProducer producer, Walk walk, String data) throws Exception {
        for (String text : List.of(data + ", one", data + ", two")) {
            List<Future<UserRecordResult>> results = new ArrayList<>();
            for (String key : Walk.KEYS) {
                ByteBuffer bytes = ByteBuffer.wrap(text.getBytes(StandardCharsets.UTF_8));
                results.add(producer.addUserRecord(walk.stream, key, bytes));
                walk.sent.get(key).add(text);
            }
            for (Future<UserRecordResult> result : results) {
                Walk.check(result.get(60, TimeUnit.SECONDS).isSuccessful(), true);
            }
        }
    }

    static Map<String, List<String>> readAll(Walk walk) {
        Map<String, List<String>> read = Walk.empty();
        for (Shard shard : walk.shards()) {
            List<KinesisClientRecord> stored = new ArrayList<>();
            walk.readShard(shard, record -> stored.add(KinesisClientRecord.fromRecord(record)));
            // After a split the library may put a gathered record into the child that does not own all of its keys, and
            // then puts those once more: readers leave out what a shard does not own.
            HashKeyRange own = shard.hashKeyRange();
            for (KinesisClientRecord record : new AggregatorUtil()
                    .deaggregate(stored, own.startingHashKey(), own.endingHashKey())) {
                read.get(record.partitionKey()).add(Walk.text(record.data()));
            }
        }
        return read;
    }
}
