"""The entry point of the `politics` command and `python -m politics`."""

import sys


def main() -> None:
    """Run the CLI. Ctrl-C exits with status 130 and no traceback, even during imports."""
    try:
        from politics.cli import main

        main()
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
