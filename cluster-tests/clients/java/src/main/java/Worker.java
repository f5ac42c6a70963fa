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
import software.amazon.kinesis.lifecycle.events.*;
import software.amazon.kinesis.metrics.MetricsLevel;
import software.amazon.kinesis.processor.RecordProcessorCheckpointer;
import software.amazon.kinesis.processor.ShardRecordProcessor;
import software.amazon.kinesis.processor.SingleStreamTracker;
import software.amazon.kinesis.retrieval.KinesisClientRecord;
import software.amazon.kinesis.retrieval.polling.PollingConfig;

/**
 * A worker of KCL 2 or 3 that polls or uses enhanced fan-out, as its argument says. It sets no endpoint, and keeps the
 * default lease duration. See ../../../../README.md for what all workers print.
 */
public final class Worker implements ShardRecordProcessor {
    static final String STREAM = "orders";

    private String shard;

    public static void main(String[] arguments) {
        var kinesis = KinesisClientUtil.createKinesisAsyncClient(KinesisAsyncClient.builder());
        var oldest = InitialPositionInStreamExtended.newInitialPosition(InitialPositionInStream.TRIM_HORIZON);
        var configs = new ConfigsBuilder(
                new SingleStreamTracker(STREAM, oldest), "billing", kinesis, DynamoDbAsyncClient.create(),
                CloudWatchAsyncClient.create(), UUID.randomUUID().toString(), Worker::new);
        var leases = configs.leaseManagementConfig().shardSyncIntervalMillis(100);
        Release.configure(leases);
        var retrieval = configs.retrievalConfig();
        if (arguments[0].equals("polling")) {
            retrieval.retrievalSpecificConfig(new PollingConfig(STREAM, kinesis).idleTimeBetweenReadsInMillis(250));
        }
        var scheduler = new Scheduler(
                configs.checkpointConfig(), configs.coordinatorConfig().parentShardPollIntervalMillis(1000), leases,
                configs.lifecycleConfig(), configs.metricsConfig().metricsLevel(MetricsLevel.DETAILED),
                configs.processorConfig(), retrieval);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> Release.stop(scheduler)));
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

    @Override
    public void leaseLost(LeaseLostInput input) {
        System.out.println("lost " + shard);
    }

    @Override
    public void shardEnded(ShardEndedInput input) {
        checkpoint(input.checkpointer());
    }

    @Override
    public void shutdownRequested(ShutdownRequestedInput input) {
        checkpoint(input.checkpointer());
    }

    private void checkpoint(RecordProcessorCheckpointer checkpointer) {
        try {
            checkpointer.checkpoint();
            System.out.println("checkpointed " + shard);
        } catch (Exception error) {
            System.out.println("failed " + shard + " " + error);
        }
    }
}
