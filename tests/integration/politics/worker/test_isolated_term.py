"""An isolated job gets the same arguments as in a thread."""

from tests.support.applications import Applications
from tests.support.waiting import until

APP = """
from politics import Scheduler

jobs = Scheduler("shop", store="memory://", isolate_runs=True, announce=False, timezone="Asia/Kolkata")

@jobs.cron(["@start", "@yearly"])
def bill(term):
    print(f"offsets {term.tick:%z} {term.local_tick:%z}")

@jobs.cron(["@start", "@yearly"])
def report(dry_run=False):
    print(f"dry_run is {dry_run}")

if __name__ == "__main__":
    jobs.run()
"""


def test_job_has_its_local_tick_and_keeps_its_default(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    with Applications(tmp_path) as apps:
        apps.start("app.py")
        until(lambda: "offsets" in apps.read("log") and "dry_run is" in apps.read("log"))
        assert "offsets +0000 +0530" in apps.read("log")
        assert "dry_run is False" in apps.read("log")
