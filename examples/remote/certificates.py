"""Create a certificate authority (CA) and signed certificates with `openssl`.

    python certificates.py DIRECTORY NAME=HOST...
    python certificates.py certs server=192.0.2.5 client=192.0.2.9

Keep `ca.key` secret: anyone who has it can issue a certificate for any name.
"""

import ipaddress
import subprocess
import sys
from pathlib import Path

NEW = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "365"]


def make_authority(directory: Path) -> None:
    """Create the public `ca.pem` and the secret `ca.key`."""
    purpose = ["-addext", "keyUsage=critical,keyCertSign"]  # clients such as requests and httpx require this
    _openssl(directory, *NEW, *purpose, "-subj", "/CN=Example CA", "-keyout", "ca.key", "-out", "ca.pem")


def make_certificate(directory: Path, name: str, host: str) -> None:
    """Create `NAME.pem` and `NAME.key` for `host`, which is a hostname or an IP address."""
    try:
        alternative = f"IP:{ipaddress.ip_address(host)}"
    except ValueError:
        alternative = f"DNS:{host}"
    signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", f"subjectAltName={alternative}"]
    signed += ["-addext", "basicConstraints=critical,CA:FALSE"]
    _openssl(directory, *NEW, "-subj", f"/CN={name}", *signed, "-keyout", f"{name}.key", "-out", f"{name}.pem")


def _openssl(directory: Path, *arguments: str) -> None:
    subprocess.run(["openssl", *arguments], cwd=directory, check=True, capture_output=True)


def main() -> None:
    directory = Path(sys.argv[1])
    directory.mkdir(parents=True, exist_ok=True)
    make_authority(directory)
    for pair in sys.argv[2:]:
        name, _, host = pair.partition("=")
        make_certificate(directory, name, host)
        print(f"{directory / name}.pem and .key, for {host}")


if __name__ == "__main__":
    main()
