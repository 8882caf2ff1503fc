"""Record a run of `politics demo` as docs/demo.svg, the picture in the README.

    .venv/bin/python docs/tools/record_demo.py

Rich's web font is replaced with system fonts, so that the picture loads no external resources. This host's name
is replaced with `localhost`.
"""

import io
import re
import socket
from pathlib import Path

from rich.text import Text

from politics.cli import app
from politics.cli.output.terminal import out, styled

COLUMNS = 100  # wide enough for the longest line


def main() -> None:
    """Run the demo and save its output."""
    out.record, out.width, out.file = True, COLUMNS, io.StringIO()
    out.print(styled(("$ politics demo", "bold")))
    app(["demo"], standalone_mode=False)
    recording = out.export_text(styles=True)  # this also clears the recording
    out.print(Text.from_ansi(recording.replace(f"{socket.gethostname()}:", "localhost:")))
    svg = out.export_svg(title="politics demo", font_aspect_ratio=0.61, unique_id="demo")
    svg = re.sub(r"@font-face \{.*?\}", "", svg, flags=re.DOTALL)
    svg = svg.replace("font-family: Fira Code, monospace", "font-family: ui-monospace, Menlo, Consolas, monospace")
    svg = re.sub(r"[ \t]+$|^\s*<!--.*?-->\n", "", svg, flags=re.MULTILINE)
    (Path(__file__).parents[1] / "demo.svg").write_text(svg)


if __name__ == "__main__":
    main()
