"""The memory that a process keeps of announcements that have changed, as a worker's does with each run."""

import gc
import subprocess
import sys
import time
import tracemalloc

from discovery import Beacon
from tests.bench import sized
from tests.support.processes import ROOT

ANNOUNCEMENTS = 10
ROUNDS = sized(200, 2)
ROUND_SECONDS = 0.15
TEXT_BYTES = 200
SETTLE_SECONDS = sized(30, 0)
"""Longer than a record's TTL, the responder's sweep and zeroconf's own clean-up together."""


def traced_bytes():
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


def main():
    """Print how many bytes the heap has grown by after the last change, and once the old states have expired."""
    with Beacon(["127.0.0.1"]) as beacon:
        announcements = [beacon.announce("bench", {}) for _ in range(ANNOUNCEMENTS)]
        tracemalloc.start()
        for number in range(ROUNDS):
            for announcement in announcements:
                announcement.update({"text": str(number).zfill(TEXT_BYTES)})
            time.sleep(ROUND_SECONDS)
        print(traced_bytes())
        time.sleep(SETTLE_SECONDS)
        print(traced_bytes())


def rows():
    """Yield the rows of the benchmark table."""
    busy, kept = map(int, subprocess.check_output([sys.executable, "-m", __name__], cwd=ROOT).split())
    changes = ANNOUNCEMENTS * ROUNDS
    figure = f"{kept / 1e6:.2f} MB ({busy / 1e6:.2f} MB after the last change)"
    ratio = kept / (changes * TEXT_BYTES)
    yield f"mDNS: memory kept of {changes:,} changes, against their text", figure, f"{ratio:.2f}", "<= 2"


if __name__ == "__main__":
    main()
