"""One job under several logging set-ups: every destination gets the same with `isolate_runs` as in a thread."""

import re

import pytest

from tests.support.applications import Applications
from tests.support.waiting import DEADLINE

APP = """
import decimal, http, logging, logging.config, logging.handlers, os, pathlib, sys
from politics import TokenWorker

def mask(record):
    record.msg, record.args = record.getMessage().replace("hunter2", "***"), ()
    return True

def mask_arguments(record):
    record.args = tuple("***" if "hunter2" in str(value) else value for value in record.args)
    return True

{on_import}
log = logging.getLogger("shop")

class Job(TokenWorker):
    def perform(self):
        log.debug("details")
        logging.getLogger(__name__).info("named after the script")
        logging.getLogger(Job.__module__ + ".Job").info("named after the class")
        log.info("billing %d customers", 3)
        log.warning("signing in with %s", "hunter2")
        log.warning("%r got %d for %.2f", pathlib.PurePosixPath("/hunter2"), http.HTTPStatus.OK, decimal.Decimal(3))
        try:
            1 / 0
        except ZeroDivisionError:
            log.exception("skipping an invoice")
        if not os.path.exists("tried"):
            os.mkdir("tried")
            raise KeyError("vat")
        sys.exit(0)

if __name__ == "__main__":
    for name in ("politics", "election"):
        logging.getLogger(name).setLevel(logging.ERROR)
    {guard}
    log.warning("starting")
    options = dict(group="job", store="memory://", announce=False, sticky=True, iteration_length=0.1)
    Job(isolate_runs=sys.argv[1] == "isolated", **options).process()
"""
DJANGO = """
import django, django.conf, django.core.mail.backends.base, sentry_sdk, sentry_sdk.transport
from sentry_sdk.integrations.logging import LoggingIntegration

class Mail(django.core.mail.backends.base.BaseEmailBackend):
    def send_messages(self, messages):
        for message in messages:
            print(message.subject, "in perform" in message.body, file=open("mail.out", "a"), flush=True)

class Sentry(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            errors = [error["type"] for error in event.get("exception", {}).get("values", [])]
            print(event["logger"], errors, file=open("sentry.out", "a"), flush=True)

logs = LoggingIntegration(event_level=logging.ERROR)
sentry_sdk.init("", transport=Sentry(), auto_enabling_integrations=False, integrations=[logs])
handlers = {
    "file": {"class": "logging.FileHandler", "filename": "file.out", "mode": "w"},
    "mail_admins": {"class": "django.utils.log.AdminEmailHandler", "level": "ERROR"},
}
config = {"version": 1, "disable_existing_loggers": False, "handlers": handlers}
config["root"] = {"handlers": list(handlers), "level": "INFO"}
admins = [("", "admin@example.com")]
django.conf.settings.configure(SECRET_KEY="x", ADMINS=admins, EMAIL_BACKEND="__main__.Mail", LOGGING=config)
django.setup()
"""
DICT_CONFIG = """
handlers = {"file": {"class": "logging.FileHandler", "filename": "file.out", "mode": "w"}}
logging.config.dictConfig({"version": 1, "handlers": handlers, "root": {"handlers": ["file"]}})
logging.getLogger("shop").setLevel(logging.DEBUG)
"""
ROLLOVER = """
handler = logging.handlers.RotatingFileHandler("file.out", backupCount=1)
handler.doRollover()
logging.getLogger("shop").addHandler(handler)
logging.getLogger("shop").warning("imported")
"""
SET_UPS = {
    # Name: code on import, code under the main guard, and patterns that a thread's output matches.
    "mask under the guard": ("logging.basicConfig()", "log.addFilter(mask)", [r"with \*\*\*"]),
    "mask of arguments": (
        "logging.basicConfig()",
        "logging.root.handlers[0].addFilter(mask_arguments)",
        [r"with \*\*\*", r"'\*\*\*' got 200 for 3.00"],
    ),
    "mask without handlers": ("", "log.addFilter(mask)", [r"with \*\*\*"]),
    "dictConfig that empties its file": (DICT_CONFIG, "", ["starting", "details"]),
    "rollover on import": (ROLLOVER, "", ["imported"]),
    "handler and level reset": (
        "logging.getLogger('shop').addHandler(logging.StreamHandler()); logging.getLogger('shop').setLevel('ERROR')",
        "log.handlers.clear(); log.setLevel(0); logging.basicConfig(level='DEBUG'); logging.disable(logging.DEBUG)",
        ["billing 3"],
    ),
    "the script's loggers, and a disabled one": (
        "",
        "logging.basicConfig(); logging.getLogger(__name__).setLevel('INFO'); log.disabled = True",
        ["after the script", "after the class"],
    ),
    "Django with mail_admins and Sentry": (DJANGO, "", ["invoice True", "'vat' True", r"politics \['KeyError'\]"]),
}


def output_of(folder, source, mode):
    """Run the program, and return its destinations without fences, durations and the underlining of columns."""
    folder.mkdir()
    (folder / "app.py").write_text(source)
    with Applications(folder) as apps:
        assert apps.start("app.py", mode).wait(DEADLINE) == 0
    files = [folder / "log", *sorted(folder.glob("*.out*"))]
    text = "".join(f"{file.name}:\n{file.read_text()}" for file in files)
    return re.sub(r"(?m)^ +[~^]+\n|fence \d+|\S+ \d+ failed after [^:]+", "", text.replace(str(folder), ""))


@pytest.mark.parametrize("name", SET_UPS)
def test_isolated_job_logs_as_in_a_thread(tmp_path, name):
    on_import, guard, patterns = SET_UPS[name]
    source = APP.format(on_import=on_import, guard=guard)
    in_thread = output_of(tmp_path / "thread", source, "thread")
    assert all(re.search(pattern, in_thread) for pattern in patterns)
    assert output_of(tmp_path / "isolated", source, "isolated") == in_thread
