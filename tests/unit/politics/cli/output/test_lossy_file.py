"""Output is dropped only while its pipe is full."""

import os
import select

from politics.cli.output import logs


def test_writes_wait_for_the_reader_again_once_it_has_caught_up(monkeypatch):
    timeouts, errors = [], []
    real_select = select.select

    def select_without_waiting(readers, writers, others, timeout):
        timeouts.append(timeout)
        return real_select(readers, writers, others, 0)

    reader, writer = os.pipe()
    with open(reader, "rb", buffering=0) as pipe, open(writer, "wb"), logs.LossyFile(writer, errors.append) as file:
        with monkeypatch.context() as patch:
            patch.setattr(logs, "select", type("select", (), {"select": select_without_waiting}))
            while not errors:
                file.write(b"." * 512)
            file.write(b"dropped")
            assert timeouts[-1] == 0
            assert b"dropped" not in pipe.read(1 << 20)
            file.write(b"first ")
            file.write(b"second")
        assert timeouts[-1] == logs.FULL_PIPE_TIMEOUT_SECONDS
        assert pipe.read(100) == b"first second"
    assert len(errors) == 1
