#!/usr/bin/env bash
# Runs `make demo` and `make test` as a new user might: in a fresh copy, with conda-forge's Python, without privileges,
# ten years from now (or on $DATE), in another locale and time zone, and with odd settings.
set -euo pipefail
home=$(mktemp -d /tmp/stranger.XXXX)
trap 'rm -rf "$home"' EXIT

# Another user may be unable to read our own Python. Both installers must copy, because the files get another owner.
micromamba create --yes --quiet --always-copy --override-channels --channel conda-forge \
    --prefix "$home/python" python="$(cat .python-version)" >/dev/null
install="'$PWD/.venv/bin/uv' pip install --quiet --link-mode copy --python .venv/bin/python"
mkdir "$home/my projects"
git ls-files -z --cached --others --exclude-standard |
    tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$home/my projects"
cd "$home/my projects"
make --no-print-directory PYTHON="$home/python/bin/python" PIP="$install" .venv/test  # needs the caller's network and proxy

shift_seconds=$(($(date --date "${DATE:-10 years}" +%s) - $(date +%s)))
cc -shared -fPIC -DSHIFT_SECONDS=$shift_seconds -o "$home/shifted_clock.so" tests/tools/shifted_clock.c
localedef --inputfile fr_FR --charmap UTF-8 "$home/fr_FR.UTF-8"
mkdir "$home/tmp"  # in a shared one, pytest would delete the files of a concurrent run, which look ten years old

stranger=(setpriv --inh-caps=-all)  # isolated.sh gives an ordinary user capabilities
if [ "$(id -u)" = 0 ]; then
    chown -R nobody "$home"
    stranger+=(--reuid nobody --regid nogroup --clear-groups)
fi
stranger+=(
    env --ignore-environment HOME="$home" PATH=/usr/local/bin:/usr/bin:/bin LD_PRELOAD="$home/shifted_clock.so"
    TMPDIR="$home/tmp" LOCPATH="$home" LANG=fr_FR.UTF-8 TZ=America/St_Johns
    sh tests/tools/with_odd_settings.sh
)

marked_files=$(grep --recursive --files-with-matches --include 'test_*.py' 'mark\.multicast' tests | xargs)
status=0
sh tests/tools/isolated.sh "${stranger[@]}" make demo || status=1
# Each test runs once. One that needs mDNS but lacks the `multicast` marker fails in the second run.
sh tests/tools/isolated.sh "${stranger[@]}" make test TESTS="$marked_files" MARKS=multicast ARGS=--no-skips || status=1
sh tests/tools/without_multicast.sh "${stranger[@]}" make test || status=1
exit $status
