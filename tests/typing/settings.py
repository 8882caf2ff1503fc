"""A worker's settings and constructor, in typical use. Type-checked, never run."""

import os
from dataclasses import dataclass
from typing import Any, assert_type

from politics import Retry, Scheduler, TokenWorker, by_value

text: str = os.environ["POLICY"]


class Mailer(TokenWorker):
    on_error = text
    on_failover: str = text
    catch_up = "all"

    def __init__(self, sender: str = "shop@example.com", **options: Any) -> None:
        super().__init__(**options)
        self.sender = sender


read_back: str = TokenWorker(on_error=text, on_failover=text, catch_up=text).on_failover
jobs = Scheduler("shop", on_error=text)
jobs.cron("@daily", on_error=text, on_failover=text, catch_up=text)
jobs.every(60, on_error=Retry(), on_failover="rerun", catch_up="skip")


@by_value
@dataclass
class Letter:
    text: str


assert_type(Letter("Dear Alice").text, str)
