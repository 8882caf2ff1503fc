"""Makes every program that a test starts write whole lines. `tests/conftest.py` puts this file on PYTHONPATH.

With `-u` or PYTHONUNBUFFERED, `print` writes each argument and the newline separately, so the output of another thread
or process could land in the middle of a line.
"""

import io
import sys

for stream in (sys.stdout, sys.stderr):
    if isinstance(stream, io.TextIOWrapper) and stream.write_through:
        stream.reconfigure(line_buffering=True, write_through=False)
