"""Feeds: an elected process, the *feeder*, reads a source and streams its items to all workers.

Items are distributed like buckets, with the guarantee of `politics.sharing` and the one exception noted in `FeedState`.
A feed has no iterations. Once its source is exhausted, its record marks it as finished permanently, so each name
identifies one batch of work.

Start reading at `feed` (the feeder) and `items` (the workers).
"""
