#!/bin/sh
# Runs a command with variables that users export, and that must change nothing in `make demo` or `make test`.
# Install the packages first, because no proxy listens at this address.
nowhere=127.0.0.1:9
exec env \
    POLITICS_STORE=memcached://$nowhere POLITICS_JOBS=postgresql://$nowhere/shop POLITICS_SECRET=secret \
    POLITICS_SHARED_KEY=0123456789abcdef0123456789abcdef POLITICS_SHARED_KEY_MODE=invalid \
    POLITICS_HEARTBEAT=invalid POLITICS_INTERFACES=invalid \
    http_proxy=http://$nowhere HTTPS_PROXY=http://$nowhere ALL_PROXY=socks5://$nowhere no_proxy= NO_PROXY= \
    FORCE_COLOR=1 PY_COLORS=1 PYTHON_COLORS=1 NO_COLOR=1 GITHUB_ACTIONS=true TERM=dumb COLUMNS=0 LINES=0 \
    PGHOST=127.0.0.1 PGPORT=9 PGUSER=shop PGSSLMODE=require MYSQL_TCP_PORT=9 MYSQL_PWD=secret \
    KUBECONFIG=/dev/null KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=9 \
    CELERY_BROKER_URL=redis://$nowhere DJANGO_SETTINGS_MODULE=missing.settings \
    "$@"
