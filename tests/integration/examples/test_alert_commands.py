"""A shell passes each name in the commands of `deploy/alerts.yaml` as one argument."""

import json
import re
import subprocess

import pytest

from tests.support.processes import ROOT, run

RULES = ROOT / "deploy/alerts.yaml"
NAMED_COMMAND = re.compile(r"`politics \w+ (?:--check )?(?!--)([^`]*)`")


def summaries(folder, group):
    """Return the summaries of the alerts about a job that fails and hangs. promtool prints them as unexpected."""
    series = [f'politics_problem{{group={json.dumps(group)},reason="{reason}"}}' for reason in ("failing", "hanging")]
    alerts = re.findall(r"- alert: (\w+)", RULES.read_text())
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": "1+0x130"} for name in series],
        "alert_rule_test": [{"alertname": alert, "eval_time": "125m", "exp_alerts": []} for alert in alerts],
    }
    (folder / "test.yaml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", folder / "test.yaml"], capture_output=True, text=True)
    return [json.loads(text) for text in re.findall(r'summary=("(?:[^"\\]|\\.)*")', done.stdout + done.stderr)]


@pytest.mark.parametrize("suffix", ["", "/_source"], ids=["job", "entries"])
@pytest.mark.parametrize("name", ["shop/report", "shop/Bob's report; weekly", 'a "b" $HOME $(true) \\ * <c> & ü'])
def test_names_in_commands_are_quoted(name, suffix, tmp_path):
    arguments = NAMED_COMMAND.findall(" ".join(summaries(tmp_path, name + suffix)))
    assert len(arguments) == (3 if suffix else 6)
    for text in arguments:
        assert run("sh", "-c", f"printf '%s\\n' {text}", cwd=tmp_path).splitlines()[0] == name
