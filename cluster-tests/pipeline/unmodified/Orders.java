import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.UUID;
import java.util.concurrent.Future;
import software.amazon.kinesis.producer.KinesisProducer;
import software.amazon.kinesis.producer.KinesisProducerConfiguration;

/** Puts orders through the KPL, and exits with an error if the library gives one up. */
public final class Orders {
    public static void main(String[] arguments) throws Exception {
        String host = System.getenv("TRISTREAM_KINESIS_HOST");
        int port = Integer.parseInt(System.getenv("TRISTREAM_KINESIS_PORT"));
        var producer = new KinesisProducer(new KinesisProducerConfiguration()
                .setRegion(System.getenv("AWS_REGION"))
                .setKinesisEndpoint(host).setKinesisPort(port)
                .setCloudwatchEndpoint(host).setCloudwatchPort(port)
                .setStsEndpoint(host).setStsPort(port)
                .setCaCertFile(System.getenv("TRISTREAM_KINESIS_CA")));

        while (true) {
            var results = new ArrayList<Future<?>>();
            for (int key = 0; key < 16; key++) {
                byte[] order = ("order " + UUID.randomUUID()).getBytes(StandardCharsets.UTF_8);
                results.add(producer.addUserRecord(System.getenv("TRISTREAM_STREAM"), "key-" + key, ByteBuffer.wrap(order)));
            }
            try {
                for (Future<?> result : results) {
                    result.get();
                }
            } catch (Exception error) {
                error.printStackTrace();
                System.exit(1);
            }
            Thread.sleep(150);
        }
    }
}
