"""The providers in docs/credential-providers.md return a login. The vendors' SDKs are stubs with their signatures."""

import secrets
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from election import StoreUnavailable
from election.stores.connections.credentials import LoginSource
from tests.support.documentation import blocks
from tests.support.processes import ROOT


class MetadataClient:
    """Like the SDKs' objects, one that has missed the metadata service does not look for it again."""

    service_is_up = True

    def __init__(self) -> None:
        self._has_identity = MetadataClient.service_is_up

    def require_identity(self) -> None:
        if not self._has_identity:
            raise LookupError


class AWSSession:
    def __init__(self, region_name: str) -> None:
        self.region_name = region_name

    def client(self, service_name: str) -> "RDSClient":
        assert service_name == "rds"
        return RDSClient()


class RDSClient(MetadataClient):
    def generate_db_auth_token(self, DBHostname: str, Port: int, DBUsername: str) -> str:  # noqa: N803
        self.require_identity()
        return f"aws {DBUsername}@{DBHostname}:{Port}"


class AzureCredential(MetadataClient):
    def get_token(self, scope: str) -> SimpleNamespace:
        self.require_identity()
        return SimpleNamespace(token=f"azure {scope}", expires_on=0)


class GoogleRequest:
    pass


class GoogleCredentials(MetadataClient):
    def __init__(self, scopes: list[str]) -> None:
        super().__init__()
        self._scopes = scopes
        self.token: str | None = None

    def refresh(self, request: GoogleRequest) -> None:
        assert isinstance(request, GoogleRequest)
        self.require_identity()
        self.token = f"google {self._scopes[0]}"


GOOGLE_AUTH = SimpleNamespace(default=lambda scopes: (GoogleCredentials(scopes), "project"))
STUBS = {
    "boto3": SimpleNamespace(Session=AWSSession),
    "azure.identity": SimpleNamespace(DefaultAzureCredential=AzureCredential),
    "google": SimpleNamespace(auth=GOOGLE_AUTH),
    "google.auth": GOOGLE_AUTH,
    "google.auth.transport.requests": SimpleNamespace(Request=GoogleRequest),
}


def test_each_provider_returns_its_token_after_a_missed_lookup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, stub in STUBS.items():
        monkeypatch.setitem(sys.modules, name, stub)
    (tmp_path / "password").write_text("mounted\n")
    modules = {f"login_{secrets.token_hex(4)}": code for code in blocks(ROOT / "docs/credential-providers.md")}
    for name, code in modules.items():
        (tmp_path / f"{name}.py").write_text(code.replace("/run/secrets/shop", tmp_path.as_posix()))
    monkeypatch.syspath_prepend(tmp_path)
    with monkeypatch.context() as outage:
        outage.setattr(MetadataClient, "service_is_up", False)
        for name in list(modules)[1:]:  # the first one reads a file
            with pytest.raises(StoreUnavailable, match="LookupError"):
                LoginSource(f"{name}:password").connect(lambda login: login)

    assert [LoginSource(f"{name}:password").connect(lambda login: login.password) for name in modules] == [
        "mounted",
        "aws shop@db.example.com:5432",
        "azure https://ossrdbms-aad.database.windows.net/.default",
        "google https://www.googleapis.com/auth/sqlservice.login",
    ]
