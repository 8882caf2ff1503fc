"""The entry point of the `politics` command and `python -m politics`."""

import sys

from politics.name_clash import check_name_clash, find_namesakes


def main() -> None:
    """Run the CLI. Ctrl-C exits with status 130 and no traceback, even during imports."""
    try:
        _find_own_packages()
        from politics.cli import main

        main()
    except KeyboardInterrupt:
        sys.exit(130)


def _find_own_packages() -> None:
    """Make sure that `election` and `discovery` are ours, or exit with an error that names the other file."""
    # Unlike the `politics` command, `python -m politics` searches the current directory first.
    if sys.path and find_namesakes(sys.path[0]):
        sys.path.append(sys.path.pop(0))
    try:
        check_name_clash("election", "discovery")
    except ImportError as exc:
        sys.exit(f"politics: {exc}")


if __name__ == "__main__":
    main()
