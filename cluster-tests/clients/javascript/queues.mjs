// Calls the operations on queues and channels, and prints the name of each. pipeline/test_queues.py runs it.

import assert from "node:assert/strict";
import { env } from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { Kinesis, ResourceNotFoundException } from "@aws-sdk/client-kinesis";

const StreamARN = env.STREAM_ARN;
const ofStream = { StreamFilter: [{ StreamARN }] };
const kinesis = new Kinesis({ endpoint: env.AWS_ENDPOINT_URL });
kinesis.middlewareStack.add((next, { commandName }) => (request) => {
  console.log(commandName.replace(/Command$/, ""));
  return next(request);
});

async function until(check) {
  for (let attempt = 0; attempt < 200; attempt++) {
    const result = await check();
    if (result) return result;
    await sleep(250);
  }
  assert.fail(`gave up on ${check}`);
}

const created = await kinesis.createQueue({ QueueName: "javascript", StreamConfigurationList: [{ StreamARN }] });
const { QueueARN } = created.QueueDescription;
const queue = async () => (await kinesis.describeQueue({ QueueARN })).QueueDescription;
await until(async () => (await queue()).QueueStatus === "ACTIVE");
const QueueAttributes = { VisibilityTimeoutSeconds: 600, DeadLetterConfiguration: { TargetType: "BUILT_IN", MaxReceiveCount: 1 } };
await kinesis.updateQueue({ QueueARN, QueueAttributes });
assert.deepEqual((await queue()).QueueAttributes, QueueAttributes);
assert.deepEqual((await kinesis.listQueues(ofStream)).QueueSummaries.map((it) => it.QueueARN), [QueueARN]);

const fail = ["receiveQueueRecords", "updateQueueRecordsVisibility"];
const dead = (settle) => ["receiveDeadLetterQueueRecords", settle];
const lives = [
  [fail, dead("updateDeadLetterQueueRecordsVisibility"), dead("acknowledgeDeadLetterQueueRecords")],
  [fail, dead("restoreDeadLetterQueueRecords"), ["receiveQueueRecords", "acknowledgeQueueRecords"]],
];
for (const [number, steps] of lives.entries()) {
  await kinesis.putRecord({ StreamARN, PartitionKey: "key", Data: Uint8Array.of(255, number) });
  for (const [receive, settle] of steps) {
    const { Data, ReceiptHandle, FirstReceiveTimestamp } = await until(async () => (await kinesis[receive]({ QueueARN })).QueueRecords[0]);
    assert.deepEqual([...Data], [255, number]);
    assert(FirstReceiveTimestamp >= created.QueueDescription.QueueCreationTimestamp);
    const { Successful, Failed } = await kinesis[settle]({ QueueARN, Entries: [{ ReceiptHandle, VisibilityTimeoutSeconds: 0 }] });
    assert.deepEqual([Successful, Failed], [[{ ReceiptHandle }], []]);
  }
}
await kinesis.deleteQueue({ QueueARN });
await assert.rejects(queue, ResourceNotFoundException);

const { ChannelDescription: { ChannelARN } } = await kinesis.createChannel({
  ChannelName: "javascript",
  ServiceExecutionRoleARN: env.ROLE_ARN,
  StreamConfigurationList: [{ StreamARN, RecordConfiguration: { RecordFormatType: "BYTE_ARRAY" } }],
  S3DestinationConfiguration: {
    StorageConfiguration: { BucketARN: "arn:aws:s3:::lake", ExpectedBucketOwner: StreamARN.split(":")[4], CompressionType: "ZSTD" },
  },
});
const channel = async () => (await kinesis.describeChannel({ ChannelARN })).ChannelDescription;
await until(async () => (await channel()).ChannelStatus === "ACTIVE");
await kinesis.updateChannel({ ChannelARN, S3DestinationConfiguration: { DataFreshnessInSeconds: 600 } });
assert.equal((await channel()).S3DestinationConfiguration.DataFreshnessInSeconds, 600);
assert.deepEqual((await kinesis.listChannels(ofStream)).ChannelSummaries.map((it) => it.ChannelARN), [ChannelARN]);
await kinesis.deleteChannel({ ChannelARN });
await until(async () => (await kinesis.listChannels(ofStream)).ChannelSummaries.length === 0);
kinesis.destroy();
