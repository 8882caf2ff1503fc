"""The lifetime of remote references.

python keeping.py [server | client ADDRESS]

An object passed to `serve` stays available until the server closes. A `@by_reference` object returned by a method
expires `keep` seconds after its last use.
"""

import both

from discovery import Server, connect
from discovery.errors import NoSuchObject
from discovery.remote import by_reference


@by_reference
class Note:
    def __init__(self, text: str) -> None:
        self._text = text

    def text(self) -> str:
        return self._text


class Notes:
    now = 0.0

    def new(self, text: str) -> Note:
        return Note(text)  # the server holds the only reference

    def wait(self, seconds: float) -> None:
        self.now += seconds  # a fake clock, so that the example runs quickly


def server() -> str:
    notes = Notes()
    server = Server("127.0.0.1", keep=600, clock=lambda: notes.now)  # omit `clock` to use real time
    return server.serve(notes, "HW:notes")  # a fixed ID is guessable, unlike the random default


def client(address: str) -> None:
    notes = connect(address)
    note = notes.new("buy milk")
    for _ in range(3):
        notes.wait(599)
        print(f"after 599 s more: {note.text()}")
    notes.wait(601)
    try:
        note.text()
    except NoSuchObject:
        print("after 601 s more: expired")
    print(f"still served: {notes.new('buy bread').text()}")


if __name__ == "__main__":
    both.run(server, client)
