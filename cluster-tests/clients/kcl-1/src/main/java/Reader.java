import com.amazonaws.auth.EnvironmentVariableCredentialsProvider;
import com.amazonaws.client.builder.AwsClientBuilder;
import com.amazonaws.client.builder.AwsClientBuilder.EndpointConfiguration;
import com.amazonaws.services.cloudwatch.AmazonCloudWatchClientBuilder;
import com.amazonaws.services.dynamodbv2.AmazonDynamoDBClientBuilder;
import com.amazonaws.services.kinesis.AmazonKinesisClientBuilder;
import com.amazonaws.services.kinesis.clientlibrary.interfaces.IRecordProcessorCheckpointer;
import com.amazonaws.services.kinesis.clientlibrary.interfaces.v2.IRecordProcessor;
import com.amazonaws.services.kinesis.clientlibrary.interfaces.v2.IRecordProcessorFactory;
import com.amazonaws.services.kinesis.clientlibrary.lib.worker.InitialPositionInStream;
import com.amazonaws.services.kinesis.clientlibrary.lib.worker.KinesisClientLibConfiguration;
import com.amazonaws.services.kinesis.clientlibrary.lib.worker.ShutdownReason;
import com.amazonaws.services.kinesis.clientlibrary.lib.worker.Worker;
import com.amazonaws.services.kinesis.clientlibrary.types.InitializationInput;
import com.amazonaws.services.kinesis.clientlibrary.types.ProcessRecordsInput;
import com.amazonaws.services.kinesis.clientlibrary.types.ShutdownInput;
import java.nio.charset.StandardCharsets;
import java.util.UUID;

/**
 * A worker of KCL 1. Its SDK ignores AWS_ENDPOINT_URL, and its configuration has no endpoint for CloudWatch, so all three
 * clients are built here. See ../../../../README.md for what all workers print.
 */
public final class Reader implements IRecordProcessor {
    private String shard;

    public static void main(String[] arguments) {
        var config = new KinesisClientLibConfiguration(
                        "billing", "orders", new EnvironmentVariableCredentialsProvider(), UUID.randomUUID().toString())
                .withInitialPositionInStream(InitialPositionInStream.TRIM_HORIZON)
                .withIdleTimeBetweenReadsInMillis(250)
                .withParentShardPollIntervalMillis(1000)
                .withShardSyncIntervalMillis(1000);
        Worker worker = new Worker.Builder()
                .config(config)
                .recordProcessorFactory((IRecordProcessorFactory) Reader::new)
                .kinesisClient(connect(AmazonKinesisClientBuilder.standard()))
                .dynamoDBClient(connect(AmazonDynamoDBClientBuilder.standard()))
                .cloudWatchClient(connect(AmazonCloudWatchClientBuilder.standard()))
                .build();
        Runtime.getRuntime().addShutdownHook(new Thread(worker::shutdown));
        worker.run();
    }

    static <B extends AwsClientBuilder<B, C>, C> C connect(B builder) {
        var node = new EndpointConfiguration(System.getenv("AWS_ENDPOINT_URL"), System.getenv("AWS_REGION"));
        return builder.withEndpointConfiguration(node)
                .withCredentials(new EnvironmentVariableCredentialsProvider())
                .build();
    }

    @Override
    public void initialize(InitializationInput input) {
        shard = input.getShardId();
        System.out.println("took " + shard);
    }

    @Override
    public void processRecords(ProcessRecordsInput input) {
        for (var record : input.getRecords()) {
            var data = StandardCharsets.UTF_8.decode(record.getData());
            System.out.println("record " + shard + " " + record.getPartitionKey() + " " + data);
        }
        checkpoint(input.getCheckpointer());
    }

    @Override
    public void shutdown(ShutdownInput input) {
        if (input.getShutdownReason() == ShutdownReason.TERMINATE) {
            checkpoint(input.getCheckpointer());
        } else {
            System.out.println("lost " + shard);
        }
    }

    private void checkpoint(IRecordProcessorCheckpointer checkpointer) {
        try {
            checkpointer.checkpoint();
            System.out.println("checkpointed " + shard);
        } catch (Exception error) {
            System.out.println("failed " + shard + " " + error);
        }
    }
}
