"""We leave the application's random numbers alone, and a forked child does not repeat its parent's."""

import multiprocessing
import random

from election.runtime.randomness import own_random
from politics import Retry, Scheduler, TokenWorker


def test_workers_neither_seed_nor_draw_from_the_applications_generator(request):
    random.seed(7)
    state = random.getstate()
    clock = request.getfixturevalue("fake_clock")
    runs = []
    jobs = Scheduler("shop")

    @jobs.every(5, on_error=Retry(retries=2, backoff=1))
    def bill():
        runs.append("bill")
        raise ValueError("no such customer")

    jobs.start()
    for _ in range(2):
        TokenWorker(group="mailer", iteration_length=5).start(lambda: runs.append("mail"))
    clock.advance(30)
    assert {*runs} == {"bill", "mail"}
    assert random.getstate() == state


def test_forked_children_draw_different_numbers():
    context = multiprocessing.get_context("fork")
    numbers = context.SimpleQueue()
    for _ in range(2):
        child = context.Process(target=lambda: numbers.put(own_random.random()))
        child.start()
        child.join()
    assert len({numbers.get(), numbers.get(), own_random.random()}) == 3
    numbers.close()
