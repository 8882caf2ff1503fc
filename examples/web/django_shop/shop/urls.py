"""The routes for Prometheus and for an alert on the jobs' health."""

from django.http import HttpRequest, HttpResponse
from django.urls import path

from .jobs import monitor


def metrics(_: HttpRequest) -> HttpResponse:
    return HttpResponse(monitor.metrics().encode(), content_type="text/plain; charset=utf-8")


def jobs_health(_: HttpRequest) -> HttpResponse:
    """Fail during a store outage, so do not let a load balancer route by this."""
    return HttpResponse(status=200 if monitor.ready else 503)


urlpatterns = [path("metrics", metrics), path("jobs/health", jobs_health)]
