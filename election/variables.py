"""Detects template and shell variables that a deployment left unexpanded, such as `${HOST}` in a URL."""

import re

POSSIBLE_VARIABLE = re.compile(
    r"\$(?:\{[^{}]*\}|\([^()]*\)|[A-Za-z_]\w*)|\{\{[^{}]*\}\}|\{[A-Za-z_]\w*\}|<[\w -]+>|%[A-Za-z]\w*%(?![\w%])"
)
"""`$NAME`, `${NAME}`, `$(NAME)`, `{{ name }}`, `{name}`, `<name>` or `%NAME%`. For store URLs and paths."""

OBVIOUS_VARIABLE = re.compile(
    r"\$\{\w[^{}]*\}|\$\([A-Z_]\w*\)|\$[A-Z_][A-Z0-9_]+\b|%[A-Z_]{3,}[A-Z0-9_]*%|\{\{[^{}]*\}\}"
)
"""A narrower pattern for service names and URLs, in which `users/{id}`, `$metadata` and `List<T>` are legitimate."""
