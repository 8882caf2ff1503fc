"""Scheduled jobs, metrics and readiness in a Django project. `gunicorn.conf.py` starts and stops the jobs.

    cd examples/web/django_shop
    export POLITICS_STORE=local://  # on several hosts, name a server instead
    export DJANGO_SETTINGS_MODULE=shop.settings
    python -m django migrate
    gunicorn shop.wsgi --workers 2
    politics trigger shop/send_reports
    curl localhost:8000/metrics

Requires django, gunicorn and the `metrics` extra.
"""
