"""The Leases that a release wrote open intact."""

import json

from tests.support.samples import DATA, check_history, check_leases


def test_released_leases_and_history(cluster, namespace, url):
    path = f"/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases"
    for lease in json.loads((DATA / "0.3.0/kubernetes.json").read_text()):
        assert cluster.api.request("POST", path, lease) == 201
    check_history(url)
    check_leases(url)
