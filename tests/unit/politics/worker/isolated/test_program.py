"""What a run is sent of its worker and its program."""

import dataclasses
import importlib.machinery
import pickle
import sys
import threading
import types

import pytest

from discovery.remote.encoding.values import by_value, goes_by_value
from election import BadPolicy
from politics import Scheduler, TokenWorker
from politics.runtime.inside_run import REIMPORTED_MAIN
from politics.worker.isolated import program


class Cleaner(TokenWorker):
    def perform(self):
        pass


class Shop(Scheduler):
    def perform(self):
        pass


@pytest.mark.parametrize(
    ("make", "names"),
    [
        pytest.param(
            lambda: Cleaner(group="job", store="memory://"), ["_jobs", "_register", "_run", "_clock"], id="TokenWorker"
        ),
        pytest.param(
            lambda: Shop("shop", store="memory://"), ["_jobs", "_register", "eligible", "store"], id="Scheduler"
        ),
    ],
)
def test_worker_keeps_its_own_attributes_but_not_its_hooks(make, names):
    worker = make()
    own = {name: [name] for name in names}
    vars(worker).update(own, on_event=lambda _event: None)
    copy = pickle.loads(program.make_request(worker.perform, worker, None).job).__self__
    assert {name: getattr(copy, name) for name in names} == own
    assert "on_event" not in vars(copy)


def test_attribute_that_cannot_be_sent_is_named():
    worker = Shop("shop", store="memory://")
    worker.mutex = threading.Lock()
    with pytest.raises(BadPolicy, match=r"self\.mutex"):
        program.make_request(worker.perform, worker, None)


def test_only_a_job_in_a_packages_main_file_is_told_to_move(monkeypatch):
    main = types.ModuleType("__main__")
    main.__spec__ = importlib.machinery.ModuleSpec("shop.__main__", None, origin="shop/__main__.py")
    exec("def bill(): pass", vars(main))
    monkeypatch.setitem(sys.modules, "__main__", main)
    with pytest.raises(BadPolicy, match=r"shop/__main__\.py"):
        program.make_request(main.bill, None, None)
    assert pickle.loads(program.make_request(dataclasses.fields, None, None).job) is dataclasses.fields


SCRIPT = """
from json import dumps
def square(): pass
class Model:
    def fit(self): pass
    @staticmethod
    def load(): pass
"""


def test_scripts_definitions_belong_to_main_as_in_the_worker():
    script = types.ModuleType(REIMPORTED_MAIN)
    exec(SCRIPT, vars(script))
    program._assign_to_main(script)
    own = (script.square, script.Model, script.Model.fit, script.Model.load)
    assert {definition.__module__ for definition in own} == {"__main__"}
    assert script.dumps.__module__ == "json"


def test_scripts_by_value_class_stays_registered():
    script = types.ModuleType(REIMPORTED_MAIN)
    exec("import enum\nclass Colour(enum.Enum): RED = 1", vars(script))
    by_value(script.Colour)
    program._assign_to_main(script)
    assert goes_by_value(script.Colour.RED)
