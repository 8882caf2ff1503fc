"""A throwaway CA and server certificate, generated with openssl."""

import subprocess
from pathlib import Path

from tests.support.waiting import DEADLINE


def make_certificates(folder: Path, host: str = "IP:127.0.0.1", *, strict: bool = False) -> None:
    """Write `ca.pem`, and a `server.pem` and `server.key` that are valid only for `host`.

    Like most hand-made CAs, this one lacks a key usage, which Python's default verification requires. `strict` adds it.
    """

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True, timeout=DEADLINE)

    new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
    usage = ("-addext", "keyUsage=critical,keyCertSign") if strict else ()
    openssl("req", "-x509", *new_key, *usage, "-days", "2", "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=CA")
    openssl("req", *new_key, "-keyout", "server.key", "-out", "server.csr", "-subj", "/CN=server")
    (folder / "names").write_text(f"subjectAltName={host}\n")
    signed_by = ("-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-extfile", "names", "-days", "2")
    openssl("x509", "-req", "-in", "server.csr", *signed_by, "-out", "server.pem")
    folder.chmod(0o755)
    (folder / "server.key").chmod(0o644)  # servers drop root privileges
