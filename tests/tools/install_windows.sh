#!/bin/sh
# Installs Windows CPython under Wine for `make windows`, with this checkout in editable mode. Needs x86-64 Debian 12.
#
#     sh tests/tools/install_windows.sh .venv/windows
#     .venv/windows/run politics demo
set -eu
has() { command -v "$1" >/dev/null; }
has micromamba || { echo "make windows gets Python from conda-forge. Install micromamba, then run make again."; exit 1; }
version=3.11  # later versions call CopyFile2 and VariantToString, which Wine 8 lacks

if ! { has wine && has ld && has ip; }; then
    has apt-get || { echo "make windows needs wine, ld and ip. Install them, then run make again."; exit 1; }
    echo "installing Wine ..."
    sh tests/tools/install_with_apt.sh --no-install-recommends wine wine64 binutils iproute2
fi

echo "installing Python $version for Windows into $1 ..."
rm -rf "$1" && mkdir -p "$1"
target=$(cd "$1" && pwd)
micromamba create --yes --quiet --root-prefix "$target/mamba" --prefix "$target/python" --platform win-64 \
    --override-channels --channel conda-forge python=$version >/dev/null
rm -rf "$target/mamba" "$target/python/lib"  # lib/ has only pip and its helpers, and Wine could confuse it with Lib/

cat > "$target/run" <<'END'
#!/bin/sh
# Runs a program from the Windows virtual environment, or any other command with Wine's variables set.
here=$(cd "$(dirname "$0")" && pwd)
export WINEPREFIX="$here/prefix" WINEDEBUG="${WINEDEBUG:--all}" LANG=C.UTF-8
export WINEDLLOVERRIDES="mscoree,mshtml,winemenubuilder.exe,winedbg.exe="
unset PYTHONDONTWRITEBYTECODE DISPLAY
program=$1; shift
[ -f "$here/venv/Scripts/$program.exe" ] && exec wine "$here/venv/Scripts/$program.exe" "$@"
exec "$program" "$@"
END
chmod +x "$target/run"

# pip evaluates markers for this host even with --platform, so drop them, and name what click needs on Windows.
.venv/bin/python - > "$target/requirements.txt" <<'END'
import tomllib

with open("pyproject.toml", "rb") as file:
    settings = tomllib.load(file)
for requirement in [*settings["project"]["dependencies"], *settings["build-system"]["requires"]]:
    print(requirement.partition(";")[0])
print("colorama", "editables", "pip", sep="\n")
END
.venv/bin/python -m pip install --quiet --disable-pip-version-check --root-user-action=ignore --no-compile \
    --only-binary=:all: --platform win_amd64 --python-version $version --target "$target/venv/Lib/site-packages" \
    --requirement "$target/requirements.txt"

# Rust extensions need ProcessPrng. Wine 8 lacks it, so a DLL with one export forwards it to RtlGenRandom.
printf 'LIBRARY bcryptprimitives\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' > "$target/prng.def"
ld -m i386pep --shared --entry 0 "$target/prng.def" -o "$target/bcryptprimitives.dll"

# Windows' own pip creates the politics.exe launcher. The last command caches the bytecode of our dependencies.
sh tests/tools/isolated.sh "$target/run" sh -ec '
    trap "wineserver -k" EXIT
    wineboot --init
    wine winecfg -v win10
    cp -n "$1/bcryptprimitives.dll" "$WINEPREFIX/drive_c/windows/system32" || true
    wine "$1/python/python.exe" -m venv --without-pip "Z:$1/venv"
    "$1/run" python -m pip install --quiet --disable-pip-version-check --no-index --no-deps --no-build-isolation --editable .
    "$1/run" python -c "import politics.cli.demo.demo, politics.cli.run, politics.cli.status, zeroconf.asyncio"
' sh "$target" </dev/null 2>&1 | cat > "$target/install.log"
[ -f "$target/venv/Scripts/politics.exe" ] || { cat "$target/install.log"; exit 1; }
