"""A program behaves under `politics run`, `lock` and `register` as it does without them."""

import os
import signal
import socket
import subprocess
import sys

import pytest

from tests.support.waiting import DEADLINE

POLITICS = [sys.executable, "-m", "politics"]


@pytest.fixture(params=["lock", "register"])
def wrapper(request, tmp_path):
    arguments = {"lock": ["report"], "register": ["distributed://shop/Api", "--url", "http://localhost:8000"]}
    return [*POLITICS, request.param, *arguments[request.param], "--store", f"sqlite:///{tmp_path}/leases.db", "--"]


@pytest.fixture
def run(tmp_path):
    def run(*command, variables=None, status=0, **options):
        as_under_cron = {"HOME": str(tmp_path), "PATH": os.defpath} | (variables or {})
        result = subprocess.run(
            command, env=as_under_cron, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE, **options
        )
        assert result.returncode == status, result.stderr
        return result.stdout

    return run


@pytest.mark.parametrize("locale", [{}, {"LC_CTYPE": "POSIX"}, {"LC_CTYPE": "C.UTF-8"}], ids=["none", "C", "UTF-8"])
def test_command_gets_the_callers_environment_and_our_own_variables(run, wrapper, locale):
    wrapped = run(*wrapper, "env", variables=locale).splitlines()
    not_ours = {line for line in wrapped if not line.startswith("POLITICS_")}
    assert not_ours == set(run("env", variables=locale).splitlines())


def test_command_ignores_and_blocks_the_signals_that_its_caller_does(run, wrapper):
    def signals(*words):
        caller = ["env", "--ignore-signal=HUP,INT,TSTP,TTOU", "--block-signal=USR2"]
        lines = run(*caller, *words, "grep", "-E", "^Sig(Ign|Blk)", "/proc/self/status").splitlines()
        masks = [int(line.split()[1], 16) for line in lines]
        return [{number for number in signal.valid_signals() if mask >> (number - 1) & 1} for mask in masks]

    assert signals(*wrapper) == signals()


def test_command_gets_the_socket_that_systemd_passed(run, wrapper):
    server = """if True:
        import os, socket
        print(os.environ["LISTEN_PID"] == str(os.getpid()), socket.socket(fileno=3).getsockname()[1])
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        systemd = ["sh", "-c", 'export LISTEN_FDS=1 LISTEN_PID=$$; exec "$@" 3<&0 </dev/null', "sh"]
        output = run(*systemd, *wrapper, sys.executable, "-c", server, stdin=listener)
        assert output.split() == ["True", str(listener.getsockname()[1])]
        run(*systemd, *wrapper, "no-such-command", stdin=listener, status=127)


def test_socket_of_another_process_stays_with_that_process(run, wrapper):
    assert run(*wrapper, "printenv", "LISTEN_PID", variables={"LISTEN_PID": "0"}) == "0\n"


@pytest.mark.parametrize("stream", ["sys.stdout", "io.TextIOWrapper(sys.stdout.buffer, line_buffering=True)"])
def test_job_has_the_stdout_of_a_plain_program(run, tmp_path, stream):
    (tmp_path / "mailer.py").write_text(f"""if True:
        import gc, io, sys
        from politics import TokenWorker

        sys.stdout = {stream}

        class Mailer(TokenWorker):
            group, announce = "mailer", False

            def perform(self):
                gc.collect()
                print(sys.stdout.name, sys.stdout.encoding, getattr(sys.stdout, "mode", None), sys.stdout.fileno())
                sys.exit(0)

        if __name__ == "__main__":
            Mailer().process()
    """)
    store = {"POLITICS_STORE": "memory://"}
    plain = run(sys.executable, "mailer.py", variables=store)
    assert plain.startswith("<stdout> utf-8")
    assert run(*POLITICS, "run", "mailer.py", variables=store) == plain
