"""Lost updates: ten threads increment a counter with `read`, and the total falls short of 100."""

import time
from threading import Thread

from discovery import TupleSpace


def count(space: TupleSpace) -> None:
    for _ in range(10):
        _, number = space.read(("counter", int))
        time.sleep(0.01)  # long enough for the other threads to read the same number
        space.take(("counter", int))
        space.write(("counter", number + 1))


def main() -> None:
    with TupleSpace() as space:
        space.write(("counter", 0))
        threads = [Thread(target=count, args=(space,)) for _ in range(10)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        _, number = space.read(("counter", int))
        print(f"counted to {number}; {100 - number} updates were lost")


if __name__ == "__main__":
    main()
