"""The error of a connection that can never work. Adapters turn it into a permanent `StoreUnavailable`."""


class StoreRefused(ValueError):
    """The server cannot be used as configured, so retrying will not help: for example, the password is wrong."""
