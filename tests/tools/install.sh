#!/bin/sh
# Installs the system packages that `make test-all` needs and that are missing: the stores, RabbitMQ, openssl, network
# namespace tools, Avahi, systemd-analyze, tini, Prometheus and Chromium. `make stranger` adds a C compiler and locales.
if [ "$(uname)" != Linux ]; then
    echo "These tests need Debian or Ubuntu. Run them in a virtual machine or a container, or run only make test."
    exit 1
fi
PATH=$PATH:/usr/sbin:$(ls -d /usr/lib/postgresql/*/bin 2>/dev/null | tail -1)
[ -d /usr/share/zookeeper/bin ] && PATH=$PATH:/usr/share/zookeeper/bin
needed="memcached openssl redis-server initdb pgbouncer mariadbd my_print_defaults etcd etcdctl zkServer.sh rabbitmq-server"
needed="$needed ip unshare mount avahi-daemon avahi-browse dbus-daemon systemd-analyze tini prometheus promtool chromium"
needed="$needed nft cc"
files="/usr/include/time.h /usr/share/i18n/locales/fr_FR"
packages="memcached openssl redis-server postgresql pgbouncer mariadb-server-core mariadb-client-core"
packages="$packages etcd-server etcd-client zookeeper rabbitmq-server"
packages="$packages iproute2 util-linux mount avahi-daemon avahi-utils dbus systemd tini"
alone="chromium prometheus nftables gcc libc6-dev locales"  # installed without recommended packages
missing() {
    for program in $needed; do command -v "$program" >/dev/null || echo "$program"; done
    for file in $files; do [ -e "$file" ] || echo "$file"; done
}
[ -z "$(missing)" ] && exit 0
how="Install them with your package manager"
if command -v apt-get >/dev/null; then
    how="As root, run: apt-get install $packages $alone"
    if [ "$(id -u)" = 0 ] || command -v sudo >/dev/null; then
        echo "installing $(missing | xargs) ..."
        install="$(dirname "$0")/install_with_apt.sh"
        sh "$install" $packages && sh "$install" --no-install-recommends $alone
    fi
fi
PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin 2>/dev/null | tail -1):/usr/share/zookeeper/bin
[ -z "$(missing)" ] || { echo "the tests need $(missing | xargs). $how"; echo "Then run make again."; exit 1; }
