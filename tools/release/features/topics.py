"""A compacted topic with gaps, a tombstone and an added partition, which is also read with a Kinesis key."""

from feature_steps import Step, galoo

from features.feature import Feature, Steps

TOPIC = "profiles"


def compacted(*offsets: int) -> Step:
    """Waits until the first partition has only the records at these offsets."""
    return Step(["offsets", TOPIC, 0], list(offsets), waits=True)


class Topics(Feature):
    def produce(self, partition: int, offset: int, *records: tuple[str, str | None]) -> Step:
        """The topic has one producer, so the sequence number equals the offset."""
        return Step(["produce", TOPIC, partition, self.producer_id, offset, records], {"error": 0, "offset": offset})

    def backed_up_writes(self) -> Steps:
        policy = "--cleanup-policy compact --compaction-lag-max 1s --tombstone-retention 36500d"
        yield galoo(f"topic create {TOPIC} --partitions 1 --retention never {policy}")
        (key,) = self.original.galoo("key", "create", "--scope", "kinesis", "--name", "kinesis")
        self.keys["kinesis"], self.key_id = key["key"], key["id"]
        yield galoo(f"key grant {self.key_id} viewer --topics {TOPIC}")
        self.producer_id = self.client.run(["new_producer"])

        # Compaction removes the first batch, and a part of the second.
        yield self.produce(0, 0, ("ann", "1"), ("bob", "1"))
        yield self.produce(0, 2, ("cid", "1"), ("ann", "2"), ("dee", "1"))
        yield self.produce(0, 5, ("bob", None), ("ann", "3"))
        yield compacted(2, 4, 5, 6)

    def archived_writes(self) -> Steps:
        yield galoo(f"topic alter {TOPIC} --partitions 2")
        yield self.produce(1, 0, ("eve", "1"))
        yield self.produce(0, 7, ("cid", "2"))
        yield compacted(4, 5, 6, 7)

    def unflushed_writes(self) -> Steps:
        yield self.produce(1, 1, ("fay", "1"))

    def new_writes(self, is_restored: bool) -> Steps:
        # A repeated batch is a duplicate, although it has been compacted.
        yield self.produce(0, 2, ("cid", "1"), ("ann", "2"), ("dee", "1"))
        # A restore pauses compaction, so the restored topic gets no record that would replace another.
        yield self.produce(0, 8, ("gus" if is_restored else "dee", "2"))

    def effects(self, is_restored: bool) -> Steps:
        yield compacted(4, 5, 6, 7, 8) if is_restored else compacted(5, 6, 7, 8)

    def reads(self) -> Steps:
        yield Step(["fetch", TOPIC, 0])
        yield Step(["kinesis", self.key_id, "kinesis", TOPIC, "shardId-000000000001"])
