"""Access lists: start one server per list, and see whether it admits this host.

python access_list.py

The most specific matching rule wins, whatever the order. This differs from DRb, where `allow all` overrides every
`deny`. Lists are per server, so one process can run servers with different rules.
"""

from discovery import Client, Server
from discovery.errors import ConnectionLost
from discovery.remote import Access


class HelloWorld:
    def say_hello(self) -> str:
        return "Hello, world!"


LISTS = (
    "deny all allow 127.0.0.1",
    "deny all allow 192.0.2.0/24",
    "deny 127.0.0.1",
    "allow all deny 127.0.0.1",  # DRb would admit us with this list
    "deny 127.0.0.1 allow all",  # and with this one
    "deny 127.0.0.0/8 allow 127.0.0.1",
)


def main() -> None:
    for rules in LISTS:
        with Server("127.0.0.1", access=Access(rules)) as server, Client() as client:
            hello = client.proxy(server.serve(HelloWorld()))
            try:
                print(f"{rules}: {hello.say_hello()}")
            except ConnectionLost:
                print(f"{rules}: rejected")


if __name__ == "__main__":
    main()
