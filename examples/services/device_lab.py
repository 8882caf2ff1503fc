"""A device lab: two hosts offer three phones, and six jobs share them without ever colliding.

python device_lab.py host rack1     offers the phones of rack1 (or rack2)
python device_lab.py job pixel      borrows a phone of that model; without arguments it runs the whole lab
"""

import contextlib
import subprocess
import sys
import time

from politics import Registry

RACKS = {"rack1": {"A1": "pixel", "A2": "galaxy"}, "rack2": {"B1": "pixel"}}
JOBS = ["pixel"] * 4 + ["galaxy"] * 2


def local_registry(app: str = "") -> Registry:
    """Return a registry limited to this host. A plain `Registry(app)` covers the whole network."""
    return Registry(app, interfaces=["127.0.0.1"])


def host(rack: str) -> None:
    registry = local_registry("device_lab")
    for serial, model in RACKS[rack].items():
        registry.register("Phone", url=f"adb://{rack}.example.com/{serial}", device=serial, metadata={"model": model})
    registry.serve_forever()


def job(model: str) -> None:
    with local_registry() as registry:
        url = f"distributed://device_lab/Phone?model={model}"
        with registry.borrow(url, timeout=60, holder=f"{model} tests") as address:
            print(f"start {model} tests on {address}", flush=True)
            time.sleep(0.5)  # run the tests here
            print(f"finish {model} tests on {address}", flush=True)


def lab() -> None:
    with contextlib.ExitStack() as stack:
        for rack in RACKS:
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, __file__, "host", rack])).terminate)
        jobs = [subprocess.Popen([sys.executable, __file__, "job", model]) for model in JOBS]
        print(f"{[each.wait() for each in jobs].count(0)} of {len(jobs)} jobs passed")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["host", rack]:
            host(rack)
        case ["job", model]:
            job(model)
        case _:
            lab()
