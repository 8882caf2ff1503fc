"""The checks behind `politics doctor`. Start reading at `checks`.

`probe` and `network_probe` take measurements. The other modules are pure, and turn measurements into findings.
"""
