"""Tuple lifetimes: a fixed duration, forever, or controlled by a renewer."""

from time import monotonic

from discovery import TupleSpace
from discovery.tuples import SimpleRenewer


class LimitedRenewer:
    """Renews a tuple five times, for 0.05 s each.

    `renew` runs on one of the space's threads, so it collects its messages instead of printing them.
    """

    def __init__(self) -> None:
        self.renewals = 5
        self.messages: list[str] = []

    def renew(self, fields: tuple[str]) -> float | bool:
        if self.renewals == 0:
            return False
        self.renewals -= 1
        self.messages.append(f"{fields[0]} renewed, {self.renewals} left")
        return 0.05


def main() -> None:
    with TupleSpace() as space:
        started = monotonic()
        deletions = space.notify("delete", (None,))
        space.write(("numeric",), expires=0.8)
        space.write(("eternal",))
        space.write(("simple",), expires=SimpleRenewer(0.1))
        limited = LimitedRenewer()
        space.write(("limited",), expires=limited)
        for _ in range(2):
            print(f"{deletions.get().tuple[0]} is gone after {monotonic() - started:.2f} s")
        print(*limited.messages, sep="\n")
        for name in ("eternal", "simple"):  # `read` waits for a tuple whose renewer is late
            print(f"{space.read((name,), timeout=10)[0]} is still there")


if __name__ == "__main__":
    main()
