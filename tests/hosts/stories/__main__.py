"""Play stories side by side. Exit with 1 if one breaks a promise, and keep that story's ledger."""

import argparse
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.hosts.stories import TRANSPORTS, play
from tests.hosts.stories.judge import Verdict
from tests.released import PREVIOUS, packages_of


def seed_range(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def report(transport: str, seed: int | None, arguments: argparse.Namespace) -> Verdict:
    """Play one story, and print its result."""
    folder = Path(tempfile.mkdtemp(prefix=f"story-{transport}-{seed}-"))
    try:
        verdict = play(folder, transport, seed, arguments.provider, arguments.client)
    except (AssertionError, subprocess.TimeoutExpired) as error:
        verdict = Verdict(broken=[("the story ends", str(error))])
    lines = [f"{transport}, seed {seed}: {f'BROKEN, see {folder}' if verdict.broken else 'passed'}"]
    lines += [f"    {promise}: {how}" for promise, how in verdict.broken]
    print("\n".join(lines) + "\n", end="", flush=True)  # in one write, because other stories print too
    if not verdict.broken and not arguments.keep:
        shutil.rmtree(folder)
    return verdict


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.hosts.stories", description=__doc__)
    parser.add_argument("--seeds", type=seed_range, default=[None], help="such as 7 or 1-30 (default: the fixed story)")
    parser.add_argument("--transport", choices=TRANSPORTS, help="default: both")
    parser.add_argument("--parallel", type=int, default=8, help="how many stories run at a time")
    parser.add_argument("--provider", choices=[PREVIOUS], default="", metavar="RELEASE")
    parser.add_argument("--client", choices=[PREVIOUS], default="", metavar="RELEASE")
    parser.add_argument("--keep", action="store_true", help="also keep the ledgers of stories that pass")
    arguments = parser.parse_args()
    transports = [arguments.transport] if arguments.transport else TRANSPORTS
    for release in filter(None, (arguments.provider, arguments.client)):
        packages_of(release)  # before the threads, so that they share one copy
    with ThreadPoolExecutor(arguments.parallel) as pool:
        runs = [pool.submit(report, transport, seed, arguments) for seed in arguments.seeds for transport in transports]
    verdicts = [run.result() for run in runs]
    for promise, count in sum((verdict.checked for verdict in verdicts), Counter()).items():
        print(f"checked {count:5}  {promise}")
    for limit, count in sum((verdict.excused for verdict in verdicts), Counter()).items():
        print(f"excused {count:5}  {limit}")
    passed = sum(not verdict.broken for verdict in verdicts)
    print(f"{passed} of {len(verdicts)} stories passed")
    return int(passed < len(verdicts))


if __name__ == "__main__":
    sys.exit(main())
