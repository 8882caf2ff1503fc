"""For each line of input, takes that many locks with new names, and prints their CPU and wall-clock seconds."""

import itertools
import os
import sys
import time

from election import Lock

url = sys.argv[1]
names = (f"order-{os.getpid()}-{number}" for number in itertools.count())
for line in sys.stdin:
    cpu_before = time.process_time()
    started = time.perf_counter()
    for name in itertools.islice(names, int(line)):
        with Lock(name, store=url, ttl=float(sys.argv[2])):
            pass
    print(time.process_time() - cpu_before, time.perf_counter() - started, flush=True)
