import java.nio.charset.StandardCharsets;
import java.util.UUID;
import software.amazon.awssdk.services.cloudwatch.CloudWatchAsyncClient;
import software.amazon.awssdk.services.dynamodb.DynamoDbAsyncClient;
import software.amazon.awssdk.services.kinesis.KinesisAsyncClient;
import software.amazon.kinesis.common.ConfigsBuilder;
import software.amazon.kinesis.common.InitialPositionInStream;
import software.amazon.kinesis.common.InitialPositionInStreamExtended;
import software.amazon.kinesis.common.KinesisClientUtil;
import software.amazon.kinesis.coordinator.Scheduler;
import software.amazon.kinesis.exceptions.InvalidStateException;
import software.amazon.kinesis.exceptions.ShutdownException;
import software.amazon.kinesis.lifecycle.events.*;
import software.amazon.kinesis.processor.RecordProcessorCheckpointer;
import software.amazon.kinesis.processor.ShardRecordProcessor;
import software.amazon.kinesis.processor.SingleStreamTracker;
import software.amazon.kinesis.retrieval.KinesisClientRecord;

/** Prints the records of a stream, and checkpoints after each batch. The KCL creates one instance for each shard. */
public final class Reader implements ShardRecordProcessor {
    private String shard;

    public static void main(String[] arguments) {
        if (arguments.length != 2 || System.getenv("AWS_ENDPOINT_URL") == null) {
            System.err.println("Set AWS_ENDPOINT_URL to a node, and pass two arguments: STREAM APPLICATION");
            System.exit(2);
        }
        var oldest = InitialPositionInStreamExtended.newInitialPosition(InitialPositionInStream.TRIM_HORIZON);
        // All three clients take their endpoint, region and credentials from the environment.
        var configs = new ConfigsBuilder(
                new SingleStreamTracker(arguments[0], oldest),
                arguments[1],
                KinesisClientUtil.createKinesisAsyncClient(KinesisAsyncClient.builder()),
                DynamoDbAsyncClient.create(),
                CloudWatchAsyncClient.create(),
                UUID.randomUUID().toString(),
                Reader::new);

        var leases = configs.leaseManagementConfig();
        // Without this, KCL 3 contacts EC2's metadata address, even if AWS_EC2_METADATA_DISABLED is set.
        leases.workerUtilizationAwareAssignmentConfig().disableWorkerMetrics(true);
        // These are optional. They shorten the wait for the first record, and for the successor of a killed worker.
        leases.shardSyncIntervalMillis(1_000)
                .leaseAssignmentIntervalMillis(2_000L)
                .dynamoDbLockBasedLeaderLeaseDurationInMillis(15_000)
                .dynamoDbLockBasedLeaderHeartbeatPeriodInMillis(3_000);

        var scheduler = new Scheduler(
                configs.checkpointConfig(),
                configs.coordinatorConfig(),
                leases,
                configs.lifecycleConfig(),
                configs.metricsConfig(),
                configs.processorConfig(),
                configs.retrievalConfig());
        Runtime.getRuntime().addShutdownHook(new Thread(() -> scheduler.startGracefulShutdown().join()));
        scheduler.run();
    }

    @Override
    public void initialize(InitializationInput input) {
        shard = input.shardId();
        System.out.println("took " + shard);
    }

    @Override
    public void processRecords(ProcessRecordsInput input) {
        for (KinesisClientRecord record : input.records()) {
            var data = StandardCharsets.UTF_8.decode(record.data());
            System.out.println("record " + shard + " " + record.partitionKey() + " " + data);
        }
        checkpoint(input.checkpointer());
    }

    /** The children of a split or merged shard are read only after this checkpoint. */
    @Override
    public void shardEnded(ShardEndedInput input) {
        checkpoint(input.checkpointer());
    }

    @Override
    public void shutdownRequested(ShutdownRequestedInput input) {
        checkpoint(input.checkpointer());
    }

    @Override
    public void leaseLost(LeaseLostInput input) {
        System.out.println("lost " + shard);
    }

    private void checkpoint(RecordProcessorCheckpointer checkpointer) {
        try {
            checkpointer.checkpoint();
            System.out.println("checkpointed " + shard);
        } catch (InvalidStateException | ShutdownException error) {
            // The next owner of the lease repeats the records since the last checkpoint.
            System.out.println("failed " + shard + " " + error);
        }
    }
}
