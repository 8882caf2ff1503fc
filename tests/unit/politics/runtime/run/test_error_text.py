"""What is stored or logged of an error names its cause, and has no password."""

import json
import subprocess

import pytest

from election import look
from election.stores.urls.masking import mask_passwords
from politics import TokenWorker, run_history
from politics.jobs.validation import sanitize_error
from politics.runtime.run.error_text import describe, shorten, stderr_suffix, summarize


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


def caused(error, cause=None, context=None):
    error.__context__ = context
    if cause:
        error.__cause__ = cause
    return error


LOOP = RuntimeError("loop")
TRACEBACK = "Traceback (most recent call last):\nKeyError: 7"


@pytest.mark.parametrize(
    ("error", "summary"),
    [
        (KeyError("vat"), "KeyError: 'vat'"),
        (SyntaxError("bad", ("job.py", 3, 1, "def")), "SyntaxError: bad (job.py, line 3)"),
        (ValueError("\n\n  no rows\nSELECT 1"), "ValueError: no rows"),
        (ValueError("The export failed:\n  no rows\nmore"), "ValueError: The export failed: no rows"),
        (ExceptionGroup("tasks", [ExceptionGroup("inner", [OSError("disk")])]), "OSError: disk"),
        (ExceptionGroup("a", [ExceptionGroup("b", [OSError("x"), OSError()]), KeyError()]), "OSError: x (and 2 more)"),
        (
            caused(OSError("a"), ExceptionGroup("tasks", [OSError("b"), OSError("c")])),
            "OSError: a (caused by OSError: b) (and 1 more)",
        ),
        (OSError(f"a.py:1: UserWarning: old\n  warn()\n{TRACEBACK}"), "OSError: KeyError: 7"),
        (OSError(f"/srv/my shop/a.py:1: UserWarning: old\n{TRACEBACK}"), "OSError: KeyError: 7"),
        (OSError("a.py:1: UserWarning: old\nmore"), "OSError: a.py:1: UserWarning: old"),
        (OSError(f"no export\n{TRACEBACK}"), "OSError: no export"),
        (caused(OSError("a"), caused(OSError("b"), KeyError("c"))), "OSError: a (caused by KeyError: 'c')"),
        (caused(OSError("failed: refused"), OSError("refused")), "OSError: failed: refused"),
        (caused(OSError("disk"), context=KeyError("cache miss")), "OSError: disk"),
        (caused(SystemExit(1), context=OSError("disk")), "SystemExit: 1 (caused by OSError: disk)"),
        (OSError('\n"""\nTraceback (most recent call last):\n  File "a"\nKeyError: 7\n"""'), "OSError: KeyError: 7"),
        (caused(LOOP, LOOP), "RuntimeError: loop"),
        (Unprintable(), "Unprintable"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_summary_names_the_cause(error, summary):
    assert summarize(error) == summary


@pytest.mark.parametrize(
    "text",
    [
        "['dump', '--dbname=postgresql://app:SECRET@db.example.com/app'] failed",
        "redis://:SECRET@a.example.com and amqp://app:SECRET@b.example.com failed",
        "['copy','postgresql://app:SECRET@a.example.com','mysql://app:SECRET@b.example.com'] failed",
        "app:SECRET@tcp(db.example.com) failed",
        "https://example.com/?token=SECRET&page=2 failed",
        "host=db.example.com password='SECRET' failed",
        "PGPASSWORD=SECRET pg_dump failed",
        "{'user': 'app', 'password': 'SECRET'} failed",
        "['dump', '--password', 'SECRET'] failed",
        "['mysqldump', '-u', 'app', '-pSECRET'] failed",
        "Authorization: Bearer SECRET failed",
        "https://hooks.example.com/services/T1/SECRET failed",
        "Max retries exceeded with url: /botSECRET/send (Caused by a timeout) failed",
    ],
)
def test_passwords_are_masked_and_the_rest_is_kept(text):
    assert mask_passwords(text).endswith(" failed")
    assert "SECRET" not in summarize(OSError(text)) + describe(OSError(text)) + sanitize_error(text)


def test_other_text_is_not_masked():
    text = "InvalidToken: http://example.com:8080/: password authentication failed for bob@example.com: mkdir -p /srv"
    assert mask_passwords(text) == text


@pytest.mark.parametrize("line", ["short", "x" * 500, "é" * 90, "\U0001f600" * 90, "\udc80" * 90], ids=len)
def test_shortened_line_fits(line):
    short = shorten(f"A{line}Z", 100)
    assert (short[0], short[-1], len(json.dumps(short)) <= 100) == ("A", "Z", True)


def test_record_and_history_keep_the_end_of_a_long_error_but_no_password(fake_clock, fake_store):
    def job():
        command = ["pg_dump", "postgresql://app:SECRET@db.example.com/app", *["--table=invoices"] * 30]
        raise ExceptionGroup("tasks", [subprocess.CalledProcessError(3, command)])

    TokenWorker(group="backup").start(job)
    fake_clock.advance(30)
    for error in (look(fake_store.link(), "backup").note["error"], run_history("backup")[0].error):
        assert ("pg_dump" in error, "status 3" in error, "SECRET" in error) == (True, True, False)


def failed_program(stderr):
    return subprocess.CalledProcessError(1, "dump", stderr=stderr)


@pytest.mark.parametrize(
    ("stderr", "end"),
    [
        ("one\ntwo\n\nthree\r\n  four\n\n", "two | three | four"),
        (b"10%\r20%\r30%\r40%\ndisk \xff\0", "30% | 40% | disk \ufffd\ufffd"),
        ("cannot open postgresql://app:SECRET@localhost", "cannot open postgresql://localhost"),
        ("password:\nSECRET\ntwo\nthree", "*** | two | three"),
    ],
    ids=["text", "bytes", "URL", "key before the cut"],
)
def test_stderr_suffix_has_the_last_lines_masked(stderr, end):
    assert stderr_suffix(failed_program(stderr)) == f"; stderr: {end}"


def test_long_stderr_keeps_its_end_and_no_part_of_a_password():
    stderr = f"{'é' * 100_000}\npassword={'SECRET' * 200} {'é' * 1000} disk full"
    suffix = stderr_suffix(subprocess.TimeoutExpired("dump", 1, stderr=stderr.encode()))
    assert len(suffix.removeprefix("; stderr: ").encode()) <= 500
    assert suffix.endswith("disk full")
    assert "SECRET" not in suffix


@pytest.mark.parametrize(
    "error",
    [
        caused(RuntimeError("no backup"), failed_program("disk full")),
        caused(RuntimeError("no backup"), context=failed_program("disk full")),
        ExceptionGroup("tasks", [KeyError(), failed_program(None), failed_program("disk full"), failed_program("b")]),
    ],
    ids=["cause", "context", "group"],
)
def test_stderr_of_any_program_in_the_traceback_is_logged_but_not_stored(error):
    assert stderr_suffix(error) == "; stderr: disk full"
    assert "disk full" not in summarize(error) + describe(error)


def test_stderr_of_a_hidden_error_stays_hidden():
    error = caused(RuntimeError("no backup"), context=failed_program("private"))
    error.__cause__ = None  # as `raise ... from None` does
    assert stderr_suffix(error) == ""


@pytest.mark.parametrize("stderr", [None, b"", " \n", 7])
def test_stderr_suffix_is_empty_without_output(stderr):
    assert stderr_suffix(failed_program(stderr)) == ""
