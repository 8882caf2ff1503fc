"""Warns when a job runs in the parent process of a development server's reloader. Reached through `user_code()`.

The reloader runs the program twice, and restarts only the child after an edit. A worker in the parent keeps the old
code, and still wins its share of the elections. Flask starts its reloader after the worker, so this cannot be checked
at start-up.
"""

import os
import sys

from election.runtime.loggers import warn_once
from politics.runtime.loggers import guarded_logger

log = guarded_logger("politics")


def warn_if_in_reloader_parent() -> None:
    """Log a warning, once, if this process is the parent of Flask's or Django's reloader."""
    # Werkzeug imports this module only to reload, and exports the variable when it starts serving.
    runs_werkzeug = "werkzeug._reloader" in sys.modules and "WERKZEUG_SERVER_FD" in os.environ
    runs_django = "django.utils.autoreload" in sys.modules and "runserver" in sys.argv and "--noreload" not in sys.argv
    if runs_werkzeug:
        set_in_child = "WERKZEUG_RUN_MAIN"
    elif runs_django:
        set_in_child = "RUN_MAIN"
    else:
        return
    if os.environ.get(set_in_child) != "true":
        warn_once(
            log,
            "jobs are running in the parent process of the development server's reloader, which keeps the old code "
            "after an edit; start them with `politics run` instead, or only if $%s is set",
            set_in_child,
        )
