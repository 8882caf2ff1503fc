"""Reads the progress of buckets and feeds from a lease record, for `politics status` and the dashboard."""

from election.record import Record
from politics.health.divided_work import ItemCounts, ItemStatus
from politics.sharing.connections import query_coordinator
from politics.sharing.feeds.position import POSITION_KEY
from politics.sharing.feeds.state import FeedState


def read_items(record: Record, timeout: float) -> ItemStatus:
    """Return the progress. Wait up to `timeout` seconds for the leader's assignments; 0 skips that query."""
    feed = FeedState.of(record)
    is_feed = POSITION_KEY in record.note
    # `complete` is True after the last item, or the text of the error that stopped the feed.
    if feed.complete is True:
        return ItemStatus(ItemCounts(feed.progress.mark, feed.progress.mark, {}, is_feed, feed.dead_letters))

    feed_error = feed.complete or ""
    found = query_coordinator(record.note, timeout)
    if found is None:
        return ItemStatus(None, feed_error)
    return ItemStatus(ItemCounts(found["items"], found["done"], found["hands"], is_feed, feed.dead_letters), feed_error)
