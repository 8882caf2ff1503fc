"""A server and its client in one file. Processes that run the same file name find each other.

    politics share examples/sharing/hello.py --store local://     # in several terminals

The first process creates the object, and every process calls it.
"""

import os


class Hello:
    def say_hello(self, name: str) -> str:
        return f"Hello, {name}! Yours, {os.getpid()}"


def server() -> Hello:
    return Hello()


def client(hello: Hello) -> None:
    print(hello.say_hello(str(os.getpid())))
