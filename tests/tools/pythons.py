"""The Pythons that pyproject.toml promises, and an environment of each for `make pythons`: `.venv/3.15/bin/python`.

Where one is missing on a Debian, it comes from the packages of Debian's unstable release. They are unpacked into
`.venv`, with the libraries that they need. So nobody has to be root, and nothing else on the machine changes.
"""

import os
import platform
import re
import shutil
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.support.processes import ROOT, run

PROJECT: dict[str, Any] = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PROMISED = re.findall(r"Python :: (3\.\d+)", " ".join(PROJECT["classifiers"]))
OURS = f"3.{sys.version_info.minor}"


def pythons() -> dict[str, str]:
    """Return the path of each promised Python, by its version; with pyenv, of those that it has."""
    env = dict(os.environ)
    if shutil.which("pyenv"):
        env["PYENV_VERSION"] = ":".join(run("pyenv", "versions", "--bare", cwd=ROOT).split())
    where = ("-c", "import sys; print(sys.executable)")
    return {
        version: run(name, *where, cwd=ROOT, env=env).strip()
        if shutil.which(name := f"python{version}")
        else str(from_debian(version))
        for version in PROMISED
    }


def from_debian(version: str) -> Path:
    """Return the path of this Python of Debian's unstable release, after it is unpacked if that was not done before."""
    place = ROOT / ".venv" / "debian" / version
    if not place.exists():
        if not (mirror := mirror_of_debian()):
            sys.exit(
                f"pyproject.toml promises Python {version}: install it, with pyenv for example, and run this again"
            )
        print(f"getting Python {version} from Debian's unstable release ...", flush=True)
        new = place.with_name(f"{version}.new")
        shutil.rmtree(new, ignore_errors=True)  # what an interrupted try has left
        unpack(version, mirror, new, place)
        new.rename(place)
    return place / "usr/bin" / f"python{version}"


def mirror_of_debian() -> str | None:
    """Return the URL from which apt has this machine's Debian, if it is one."""
    system = platform.freedesktop_os_release() if sys.platform == "linux" else {}
    if system.get("ID") != "debian":
        return None
    wanted = ("--no-release-info", "--format", "$(RELEASE) $(COMPONENT) $(REPO_URI)")
    known = run("apt-get", "indextargets", *wanted, cwd=ROOT)
    found = re.search(rf"^{system.get('VERSION_CODENAME')} main (.*)", known, re.MULTILINE)
    return found and found[1]


def unpack(version: str, mirror: str, new: Path, place: Path) -> None:
    """Unpack it into a new folder, which is then moved to its place."""
    for folder in ("etc/apt/preferences.d", "var/lib/apt/lists/partial", "var/cache/apt/archives/partial"):
        (new / folder).mkdir(parents=True)
    signed = "signed-by=/usr/share/keyrings/debian-archive-keyring.gpg"
    (new / "etc/apt/sources.list").write_text(f"deb [{signed}] {mirror} sid main\n")
    (new / "installed").touch()  # nothing, so apt gets all that this Python needs, down to the C library
    settings = (f"Dir={new}", f"Dir::State::status={new}/installed", "APT::Sandbox::User=root")
    apt = ["apt-get", "-qq", *(word for setting in settings for word in ("-o", setting))]
    subprocess.run([*apt, "update"], check=True)
    packages = ("patchelf", f"python{version}")
    subprocess.run([*apt, "install", "--download-only", "--no-install-recommends", *packages], check=True)
    for package in new.glob("var/cache/apt/archives/*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, new], check=True)
    (loader,) = new.glob("usr/lib/*/ld-linux*")
    patch = [loader, "--library-path", loader.parent, new / "usr/bin/patchelf"]
    python = new / "usr/bin" / f"python{version}"
    # It finds the libraries beside it, then what loads them. In the other order patchelf 0.18 breaks the program.
    libraries = f"$ORIGIN/{os.path.relpath(loader.parent, python.parent)}"
    subprocess.run([*patch, "--force-rpath", "--set-rpath", libraries, python], check=True)
    subprocess.run([*patch, "--set-interpreter", place / loader.relative_to(new), python], check=True)


def equip(python: str, place: Path) -> None:
    """Make an environment with what the tests need."""
    subprocess.run([python, "-m", "venv", "--clear", "--without-pip", place], check=True)
    install = [sys.executable, "-m", "pip", "--python", place, "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*install, "--no-compile", "--editable", ".[dev]"], cwd=ROOT, check=True)


if __name__ == "__main__":
    others = {version: python for version, python in pythons().items() if version != OURS}
    print(f"installing the test tools for Python {', '.join(others)} into .venv ...", flush=True)
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(equip, others.values(), [ROOT / ".venv" / version for version in others]))
