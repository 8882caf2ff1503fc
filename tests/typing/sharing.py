"""Workers that share buckets, in typical use. Type-checked, never run."""

from politics import Event, StaticQueueWorker, Term


class Analyzer(StaticQueueWorker):
    group, buckets, leader_works = "analyzer", 16, False

    def perform(self, bucket: int, term: Term) -> None:
        term.check()

    def on_event(self, event: Event) -> None:
        print(event.bucket, event.count)


class Awaited(StaticQueueWorker):
    async def perform(self, bucket: int, term: Term) -> int:
        return bucket


class Wrong(StaticQueueWorker):
    def perform(self, term: Term) -> None:  # type: ignore[override]  # missing `bucket`
        pass


def work(bucket: int, term: Term) -> None:
    print(bucket, term.fence)


Analyzer(servers=["192.0.2.5:11211"], buckets=32, lease_ttl=2).process()
StaticQueueWorker(group="analyzer", buckets=2, store="memory://").start(work)
Analyzer(stor="memory://")  # type: ignore[call-arg]
Analyzer().process(print)
Analyzer().process(lambda term: None)  # type: ignore[misc, arg-type]
