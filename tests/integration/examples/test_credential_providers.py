"""The providers in docs/security.md return a login. The vendors' SDKs are stubs with their documented signatures."""

import secrets
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from election.stores.credentials import LoginSource
from tests.support.documentation import blocks
from tests.support.processes import ROOT


class RDSClient:
    def __init__(self, service_name: str, region_name: str) -> None:
        assert service_name == "rds"

    def generate_db_auth_token(self, DBHostname: str, Port: int, DBUsername: str) -> str:  # noqa: N803
        return f"aws {DBUsername}@{DBHostname}:{Port}"


class AzureCredential:
    def get_token(self, scope: str) -> SimpleNamespace:
        return SimpleNamespace(token=f"azure {scope}", expires_on=0)


class GoogleRequest:
    pass


class GoogleCredentials:
    def __init__(self, scopes: list[str]) -> None:
        self._scopes = scopes
        self.token: str | None = None

    def refresh(self, request: GoogleRequest) -> None:
        assert isinstance(request, GoogleRequest)
        self.token = f"google {self._scopes[0]}"


GOOGLE_AUTH = SimpleNamespace(default=lambda scopes: (GoogleCredentials(scopes), "project"))
STUBS = {
    "boto3": SimpleNamespace(client=RDSClient),
    "azure.identity": SimpleNamespace(DefaultAzureCredential=AzureCredential),
    "google": SimpleNamespace(auth=GOOGLE_AUTH),
    "google.auth": GOOGLE_AUTH,
    "google.auth.transport.requests": SimpleNamespace(Request=GoogleRequest),
}


def test_each_provider_returns_its_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, stub in STUBS.items():
        monkeypatch.setitem(sys.modules, name, stub)
    (tmp_path / "password").write_text("mounted\n")
    modules = {f"login_{secrets.token_hex(4)}": code for code in blocks(ROOT / "docs/security.md")}
    for name, code in modules.items():
        (tmp_path / f"{name}.py").write_text(code.replace("/run/secrets/shop", tmp_path.as_posix()))
    monkeypatch.syspath_prepend(tmp_path)

    assert [LoginSource(f"{name}:password").connect(lambda login: login.password) for name in modules] == [
        "mounted",
        "aws shop@db.example.com:5432",
        "azure https://ossrdbms-aad.database.windows.net/.default",
        "google https://www.googleapis.com/auth/sqlservice.login",
    ]
