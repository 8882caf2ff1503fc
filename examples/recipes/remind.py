"""A Django management command that runs on several hosts; only the leader sends reminders.

Save it in one of your apps as `management/commands/remind.py`, and run this on every host:

    python manage.py remind
"""

from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand

from politics import Term, TokenWorker


class Reminders(TokenWorker):
    group = "shop.reminders"
    iteration_length = 60.0
    sticky = True

    def perform(self, term: Term) -> None:
        from django.contrib.auth.models import User  # imported late: Django must be set up first

        for user in User.objects.filter(is_active=True).iterator():
            term.check()  # raises if leadership was lost
            print(f"reminding {user.username} (fence {term.fence})", flush=True)


class Command(BaseCommand):
    help = "Send reminders, from one host at a time."

    def handle(self, *_args: Any, **_options: Any) -> None:
        Reminders(store=settings.POLITICS_STORE).process()
