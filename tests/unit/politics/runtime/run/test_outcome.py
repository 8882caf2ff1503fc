"""Endings that the workers' own tests can only reach with real signals and interpreter shutdown."""

from politics.runtime.run.outcome import Ending, MainThreadEnded, classify, without_exit


def test_ctrl_c_from_a_child_is_fatal_only_if_no_stop_was_requested():
    error = KeyboardInterrupt()
    during_shutdown = classify(error, stopped=True)
    assert (during_shutdown.ending, during_shutdown.fatal) == (Ending.INTERRUPTED, None)
    assert classify(error, stopped=False).fatal is error


def test_ended_main_thread_does_not_stop_a_process_with_other_jobs():
    outcome = without_exit(classify(MainThreadEnded("keep it alive"), stopped=False))
    assert (outcome.ending, outcome.fatal) == (Ending.CANNOT_RUN, None)
    assert outcome.reason == str(outcome.error)
