"""The programs that tests start write each line in one piece, so they can share an output."""

import socket
import subprocess
import sys

import pytest

from tests.support import warm
from tests.support.waiting import DEADLINE


@pytest.mark.parametrize("run", [subprocess.run, warm.run], ids=["new interpreter", "fork server"])
@pytest.mark.parametrize("stream", ["stdout", "stderr"])
def test_unbuffered_print_is_one_write(run, stream):
    reader, writer = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)  # each write is one datagram
    program = f"import os, sys; print('attempt', 1, file=sys.{stream}); os._exit(0)"
    with reader, writer:
        run([sys.executable, "-u", "-c", program], check=True, timeout=DEADLINE, **{stream: writer})
        assert reader.recv(100, socket.MSG_DONTWAIT) == b"attempt 1\n"
