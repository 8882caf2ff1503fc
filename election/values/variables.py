"""Detects template and shell variables that a deployment left unexpanded, such as `${HOST}` in a URL."""

import re

POSSIBLE_VARIABLE = re.compile(
    r"\$(?:\{[^{}]*\}|\([^()]*\)|[A-Za-z_]\w*)"  # ${NAME}, $(NAME) or $NAME
    r"|\{\{[^{}]*\}\}"  # {{ name }}
    r"|\{[A-Za-z_]\w*\}"  # {name}
    r"|<[\w -]+>"  # <name>
    r"|%[A-Za-z]\w*%(?![\w%])"  # %NAME%, but not percent-encoded bytes such as %C3%A9
)
"""Anything that looks like a variable. For store URLs and paths."""

OBVIOUS_VARIABLE = re.compile(
    r"\$\{\w[^{}]*\}"  # ${NAME}
    r"|\$\([A-Z_]\w*\)"  # $(NAME)
    r"|\$[A-Z_][A-Z0-9_]+\b"  # $NAME
    r"|%[A-Z_]{3,}[A-Z0-9_]*%"  # %NAME%
    r"|\{\{[^{}]*\}\}"  # {{ name }}
)
"""A narrower pattern for service names and URLs, in which `users/{id}`, `$metadata` and `List<T>` are legitimate."""
