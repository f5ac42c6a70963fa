"""Scales a provisioned stream to its busiest recent minute. Run it every few minutes."""

import argparse
import math
from datetime import UTC, datetime, timedelta

import boto3

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("stream")
parser.add_argument("--shard-rate", type=int, default=700_000, help="bytes per second and shard")
arguments = parser.parse_args()
stream, kinesis = arguments.stream, boto3.client("kinesis")

summary = kinesis.describe_stream_summary(StreamName=stream)["StreamDescriptionSummary"]
shards, now = summary["OpenShardCount"], datetime.now(UTC)
start = now - timedelta(minutes=15)
metric = {
    "Namespace": "AWS/Kinesis",
    "MetricName": "IncomingBytes",
    "Dimensions": [{"Name": "StreamName", "Value": stream}],
}
query = {"Id": "bytes", "MetricStat": {"Metric": metric, "Period": 60, "Stat": "Sum"}}
(result,) = boto3.client("cloudwatch").get_metric_data(
    MetricDataQueries=[query], StartTime=start, EndTime=now
)["MetricDataResults"]

needed = math.ceil(max(result["Values"], default=0) / 60 / arguments.shard_rate)
# Missing minutes are not idle ones. One call can at most halve or double the shards.
is_complete = result["StatusCode"] == "Complete" and summary["StreamCreationTimestamp"] < start
target = min(max(needed, math.ceil(shards / 2) if is_complete else shards), 2 * shards)
if target != shards and summary["StreamStatus"] == "ACTIVE":
    kinesis.update_shard_count(
        StreamName=stream, TargetShardCount=target, ScalingType="UNIFORM_SCALING"
    )
    print(f"{stream}: scaling from {shards} to {target} shards")
