"""The TLS options of the commands that connect to services and rings."""

from pathlib import Path
from typing import Annotated, Any

import typer

from discovery.remote import TLS


def pem_option(text: str) -> Any:
    """Return an option for a PEM file."""
    return typer.Option(help=text, metavar="FILE", exists=True, dir_okay=False, show_default=False)


AuthorityOption = Annotated[Path | None, pem_option("Use TLS, and trust servers signed by this CA.")]
CertificateOption = Annotated[Path | None, pem_option("The client certificate, for mutual TLS.")]
KeyOption = Annotated[Path | None, pem_option("The certificate's private key.")]


def tls_settings(certificate: Path | None, key: Path | None, authority: Path | None) -> TLS | None:
    """Return a client's TLS settings, or None if no option is given."""
    if (certificate and not authority) or (key and not certificate):
        raise typer.BadParameter("--key requires --certificate, and --certificate requires --authority")
    tls = TLS(certificate, key, authority) if authority else None
    try:
        if tls:
            tls.for_client()
    except ValueError as exc:
        raise typer.BadParameter(str(exc)) from exc
    return tls
