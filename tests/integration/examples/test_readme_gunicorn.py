"""The README's jobs run inside gunicorn. This is not in `test_readme.py`, because `make test` has no gunicorn."""

import json

from tests.support.commands import politics
from tests.support.readme import paste as paste
from tests.support.waiting import until


def test_each_tick_runs_in_one_of_two_workers(paste, monkeypatch):
    monkeypatch.setenv("GUNICORN_CMD_ARGS", "--bind 127.0.0.1:0")
    server = paste("POLITICS_STORE=local:// gunicorn --workers 2 wsgiref.simple_server:demo_app")
    until(lambda: sum(line.strip() == "billing" for line in server.lines) >= 2, "two runs")
    assert server.stop() == 0

    runs = json.loads(politics("history", "--json", "--store", "local://").out)
    ticks = [run["tick"] for run in runs if run["outcome"] == "done"]
    assert len(set(ticks)) == len(ticks) == server.result()[1].splitlines().count("billing")
