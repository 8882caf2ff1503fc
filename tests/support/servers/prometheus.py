"""A Prometheus server for tests."""

import contextlib
import http.client
import json
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlencode

from tests.support.processes import free_port
from tests.support.servers.base import ServerProcess, data_directory, find_program
from tests.support.waiting import SOON


class Prometheus(ServerProcess):
    """Scrapes `ports` on this host and evaluates `rules`, the text of a rule file, every second."""

    def __init__(self, rules: str, ports: Iterable[int]) -> None:
        program = find_program("prometheus", "prometheus")
        directory = data_directory("prometheus")
        targets = [f"{self.host}:{port}" for port in ports]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [{"job_name": "workers", "static_configs": [{"targets": targets}]}],
        }
        (directory / "rules.yaml").write_text(rules)
        (directory / "prometheus.yml").write_text(json.dumps(config))
        port = free_port()
        command = [program, "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        super().__init__(port, [*command, f"--web.listen-address={self.host}:{port}"], directory, cwd=directory)

    def answers(self) -> bool:
        with contextlib.suppress(OSError):
            return self._get("/-/ready")[0] == 200
        return False

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the labels of each series that a PromQL expression selects."""
        _, body = self._get(f"/api/v1/query?{urlencode({'query': expression})}")
        return [series["metric"] for series in json.loads(body)["data"]["result"]]

    def _get(self, path: str) -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(self.host, self.port, timeout=SOON)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()
