"""A record processor for the KCL's MultiLang daemon. See ../README.md for what all workers print."""

import sys

from amazon_kclpy import kcl, messages
from amazon_kclpy.v3 import processor


def say(words: str) -> None:
    """Standard output belongs to the daemon's protocol; the daemon passes standard error on."""
    print(words, file=sys.stderr, flush=True)


class Processor(processor.RecordProcessorBase):
    """Reads one shard."""

    shard = ""

    def initialize(self, initialize_input: messages.InitializeInput) -> None:
        self.shard = initialize_input.shard_id
        say(f"took {self.shard}")

    def process_records(self, process_records_input: messages.ProcessRecordsInput) -> None:
        for record in process_records_input.records:
            say(f"record {self.shard} {record.partition_key} {record.binary_data.decode()}")
        self.checkpoint(process_records_input.checkpointer)

    def lease_lost(self, lease_lost_input: messages.LeaseLostInput) -> None:
        say(f"lost {self.shard}")

    def shard_ended(self, shard_ended_input: messages.ShardEndedInput) -> None:
        self.checkpoint(shard_ended_input.checkpointer)

    def shutdown_requested(self, shutdown_requested_input: messages.ShutdownRequestedInput) -> None:
        self.checkpoint(shutdown_requested_input.checkpointer)

    def checkpoint(self, checkpointer: kcl.Checkpointer) -> None:
        try:
            checkpointer.checkpoint()
            say(f"checkpointed {self.shard}")
        except kcl.CheckpointError as error:
            say(f"failed {self.shard} {error}")


if __name__ == "__main__":
    kcl.KCLProcess(Processor()).run()
