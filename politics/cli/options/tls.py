"""The TLS options of the commands that call or serve services and rings."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer

from discovery.remote import TLS


def _pem_option(text: str) -> Any:
    return typer.Option(help=text, metavar="FILE", exists=True, dir_okay=False)


KeyOption = Annotated[Path | None, _pem_option("The certificate's private key.")]


@dataclass(frozen=True)
class ClientTLSOptions:
    """The TLS options of a command that only connects."""

    certificate: Annotated[Path | None, _pem_option("The client certificate, for mutual TLS.")] = None
    key: KeyOption = None
    authority: Annotated[Path | None, _pem_option("Use TLS, and trust servers signed by this CA.")] = None

    def load(self) -> TLS | None:
        """Return the settings, or None if no option is given. Raises `typer.BadParameter` if they are unusable."""
        if (self.certificate and not self.authority) or (self.key and not self.certificate):
            raise typer.BadParameter("--key requires --certificate, and --certificate requires --authority")
        if not self.authority:
            return None
        return _checked(TLS(self.certificate, self.key, self.authority), TLS.for_client)


@dataclass(frozen=True)
class ServerTLSOptions:
    """The TLS options of a command that accepts connections."""

    certificate: Annotated[Path | None, _pem_option("Enable TLS with this certificate. Requires --key.")] = None
    key: KeyOption = None
    authority: Annotated[
        Path | None, _pem_option("Require client certificates signed by this CA, and trust rings signed by it.")
    ] = None
    reload_tls: Annotated[
        bool, typer.Option("--reload-tls", help="Use renewed TLS files for new connections, without a restart.")
    ] = False

    def load(self) -> TLS | None:
        """Return the settings, or None if no option is given. Raises `typer.BadParameter` if they are unusable."""
        if (self.key or self.authority or self.reload_tls) and not self.certificate:
            raise typer.BadParameter("--key, --authority and --reload-tls require --certificate")
        if not self.certificate:
            return None
        return _checked(TLS(self.certificate, self.key, self.authority, reload=self.reload_tls), TLS.for_server)

    def load_for_client(self) -> TLS | None:
        """Like `load`, for a mode in which the command only connects, such as `politics ring --list`."""
        return ClientTLSOptions(self.certificate, self.key, self.authority).load()


def _checked(tls: TLS, make_context: Callable[[TLS], object]) -> TLS:
    try:
        make_context(tls)
    except ValueError as exc:
        raise typer.BadParameter(str(exc)) from exc
    return tls
