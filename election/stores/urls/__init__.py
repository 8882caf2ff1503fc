"""Store URLs: parsing them, translating those of other libraries, and showing them without their secrets.

Start with `parsing.py`. `application_urls.py` translates, and `passwords.py` redacts.
"""

from typing import TYPE_CHECKING

from election._compat import RENAMED
from election.runtime.lazy_imports import lazy_getattr

if not TYPE_CHECKING:
    __getattr__ = lazy_getattr(__name__, renamed=RENAMED[__name__])
