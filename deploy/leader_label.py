"""A worker that keeps the label `politics/leader=true` on the leader's pod. kubernetes-leader.yaml selects it."""

import os

from kubernetes.client import ApiClient, CoreV1Api
from kubernetes.config import load_incluster_config

from politics import Term, TokenWorker

LABEL = "politics/leader"
TIMEOUT_SECONDS = 2


class LeaderLabel(TokenWorker):
    group = "mailer"
    iteration_length = 2.0  # each iteration also corrects a late write by a former leader
    sticky = True

    def perform(self, term: Term) -> None:
        pod, namespace = os.environ["POD_NAME"], os.environ["POD_NAMESPACE"]
        load_incluster_config()
        with ApiClient() as connection:
            api = CoreV1Api(connection)
            pods = api.list_namespaced_pod(
                namespace, label_selector=f"app=mailer,{LABEL}", _request_timeout=TIMEOUT_SECONDS
            )
            labelled = {item.metadata.name for item in pods.items}
            # A leader that crashed or was cut off cannot remove its own label, so its successor does.
            changes = dict.fromkeys(labelled - {pod}) | ({} if pod in labelled else {pod: "true"})
            for name, value in changes.items():
                term.check()
                patch = {"metadata": {"labels": {LABEL: value}}}
                api.patch_namespaced_pod(name, namespace, patch, _request_timeout=TIMEOUT_SECONDS)
