#!/bin/sh
# Runs `apt-get update`, and then `apt-get install` with these arguments. On a machine that has just booted, another
# process often holds one of apt's locks, so this waits up to ten minutes for it.
sudo=; [ "$(id -u)" = 0 ] || sudo=sudo
end=$(($(date +%s) + 600))

# DPkg::Lock::Timeout covers only dpkg's lock. The loop covers those of the package lists and the downloads.
apt_get() {
    until errors=$($sudo env LC_ALL=C DEBIAN_FRONTEND=noninteractive apt-get "$@" -qq -o DPkg::Lock::Timeout=600 2>&1 >/dev/null); do
        if ! echo "$errors" | grep -q "Could not get lock" || [ "$(date +%s)" -ge "$end" ]; then
            echo "$errors" >&2
            return 1
        fi
        sleep 1
    done
}

apt_get update  # if one repository fails, the others may still have the packages
apt_get install -y "$@"
