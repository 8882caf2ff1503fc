"""Things that make the `traceback` module raise."""

from importlib.machinery import ModuleSpec
from types import FunctionType


class ApiError(Exception):
    """An error that looks up unknown attributes in a response, as those of some API clients do."""

    def __getattr__(self, name):
        return {"code": 500}[name]


class _ReplacedArchive:
    def get_source(self, _module):
        raise EOFError("EOF read where not expected")


def with_unreadable_source(function):
    """Return a copy of a function whose source cannot be read, as after a deployment has replaced its zipapp."""
    code = function.__code__.replace(co_filename="/nonexistent/shop.pyz/shop.py")
    spec = ModuleSpec("shop", _ReplacedArchive())
    return FunctionType(code, {**function.__globals__, "__loader__": spec.loader, "__spec__": spec})
