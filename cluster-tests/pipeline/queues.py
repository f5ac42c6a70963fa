"""A queue as the tests use it, and calls that cost less than boto3's."""

import http.client
import json

from harness import wait


def connect(url):
    return http.client.HTTPConnection(url.removeprefix("http://"), timeout=60)


def send(connection, operation, body, encoding="json"):
    headers = {"Content-Type": f"application/x-amz-{encoding}-1.1"}
    headers["X-Amz-Target"] = f"Kinesis_20131202.{operation}"
    connection.request(
        "POST", "/", json.dumps(body).encode() if encoding == "json" else body, headers
    )


def call(connection, operation, **members):
    send(connection, operation, members)
    return json.loads(connection.getresponse().read() or "{}")


def on_demand(api, name):
    """Creates a stream, and returns its ARN."""
    api.create_stream(StreamName=name, StreamModeDetails={"StreamMode": "ON_DEMAND"})
    wait(name, lambda: summary(api, name)["StreamStatus"] == "ACTIVE")
    return summary(api, name)["StreamARN"]


def summary(api, name):
    return api.describe_stream_summary(StreamName=name)["StreamDescriptionSummary"]


def attributes(seconds, receives):
    dead = {"TargetType": "BUILT_IN", "MaxReceiveCount": receives}
    return {"VisibilityTimeoutSeconds": seconds, "DeadLetterConfiguration": dead}


def entries(records, **more):
    return [{"ReceiptHandle": it["ReceiptHandle"], **more} for it in records]


def numbers(records):
    return sorted(int(it["Data"]) for it in records)


class Queue:
    """By default it has a new stream of its name, and nothing times out."""

    def __init__(self, api, name, stream=None, start=None, seconds=3600, receives=2, **more):
        self.api, self.name, self.stream = api, name, stream or on_demand(api, name)
        source = {"StreamARN": self.stream, "StartingPosition": start or {"Type": "TRIM_HORIZON"}}
        more.update(StreamConfigurationList=[source], QueueAttributes=attributes(seconds, receives))
        self.created = api.create_queue(QueueName=name, **more)["QueueDescription"]
        self.arn = self.created["QueueARN"]
        wait(name, lambda: self.describe()["QueueStatus"] == "ACTIVE")

    def describe(self):
        return self.api.describe_queue(QueueARN=self.arn)["QueueDescription"]

    def put(self, values):
        records = [{"PartitionKey": f"k{n}", "Data": str(n)} for n in values]
        assert not self.api.put_records(StreamARN=self.stream, Records=records)["FailedRecordCount"]

    def take(self, count, side="queue", **more):
        """Receives exactly so many records."""
        got, receive = [], getattr(self.api, f"receive_{side}_records")

        def enough():
            got.extend(
                receive(QueueARN=self.arn, Limit=min(10, count - len(got)), **more)["QueueRecords"]
            )
            return len(got) == count

        wait(f"{count} records of {self.name}", enough)
        return got

    def settle(self, operation, records, **more):
        """Returns the codes of the entries that failed."""
        done = getattr(self.api, operation)(QueueARN=self.arn, Entries=entries(records, **more))
        assert sorted(map(str, entries(done["Successful"] + done["Failed"]))) == sorted(
            map(str, entries(records))
        )
        return [it["ErrorCode"] for it in done["Failed"]]

    def ack(self, records, side="queue"):
        return self.settle(f"acknowledge_{side}_records", records)

    def release(self, records, side="queue"):
        return self.settle(f"update_{side}_records_visibility", records, VisibilityTimeoutSeconds=0)

    def shown(self, c):
        listed = json.loads(c.cli("queue", "list", "--json"))["queues"]
        return next((it for it in listed if it["arn"] == self.arn), {})

    def has(self, c, waiting, in_flight, dead, seconds=60):
        """Waits for these counts."""
        counts = {"waiting": waiting, "in_flight": in_flight, "dead": dead}
        try:
            wait(counts, lambda: counts.items() <= self.shown(c).items(), seconds)
        finally:
            print(self.shown(c))
