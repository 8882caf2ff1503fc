"""Passes the loans of enclosing `politics borrow` commands to `politics call` and `lookup`, through the environment."""

import json

from discovery.registry import Loan
from discovery.registry.lending.own_loans import LOANS_VARIABLE, enclosing_loans
from discovery.registry.url import ServiceQuery, selectors


def loan_variables(loan: Loan) -> dict[str, str]:
    """Return the environment variables for a command that runs under `loan`."""
    assert loan.provider is not None
    app, name = loan.provider.service[:2]
    metadata = selectors(loan.provider.device, loan.provider.metadata.items())
    this_loan = [app, name, metadata, loan.address]
    loans = [this_loan, *enclosing_loans()]
    return {
        "POLITICS_SERVICE": loan.address,
        "POLITICS_DEVICE": loan.provider.device,
        LOANS_VARIABLE: json.dumps(loans),
    }


def borrowed_address(url: str) -> str | None:
    """Return the address of the innermost enclosing loan that matches a service URL or name."""
    query = ServiceQuery.parse(url)
    for loan in enclosing_loans():
        match loan:
            case [app, query.service, dict(metadata), str(address)] if query.app in (None, app):
                if all(metadata.get(key) == value for key, value in query.metadata):
                    return address
    return None
