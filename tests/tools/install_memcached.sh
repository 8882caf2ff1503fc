#!/bin/sh
# Installs memcached, the only system package that `make test` needs, unless it is already there.
has() { command -v "$1" >/dev/null; }
has memcached && exit 0
sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
echo "installing memcached ..."
if has brew; then brew install --quiet memcached
elif has apt-get; then sh "$(dirname "$0")/install_with_apt.sh" memcached
elif has dnf; then $sudo dnf install -y -q memcached
elif has zypper; then $sudo zypper --non-interactive --quiet install memcached
elif has pacman; then $sudo pacman -S --noconfirm --quiet memcached
elif has apk; then $sudo apk add --quiet memcached
fi >/dev/null
has memcached || { echo "The tests need memcached on PATH. Install it with your package manager, then run make again."; exit 1; }
