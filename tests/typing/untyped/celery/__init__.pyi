# Minimal stubs for the examples, because celery ships no type hints.
from typing import Any

class Celery(Any): ...
