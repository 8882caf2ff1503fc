# Shared by .ci/run and .ci/nightly. A failed stage does not stop the later ones: `report` fails at the end.
export CI=true
logs=$(mktemp -d)
trap 'jobs -p | xargs -r kill; rm -rf "$logs"' EXIT

# Run a command, and record its result and its time.
stage() {
    local began=$SECONDS result=ok
    echo "== $((SECONDS / 60)) min $((SECONDS % 60)) s: $*"
    "$@" || result=FAILED
    printf '%-6s %5d s  %s\n' "$result" $((SECONDS - began)) "$*" >> "$logs/stages"
}

# Run a function of stages in the background. `finish` waits for it, and prints its output.
declare -A background
start() {
    "$1" > "$logs/$1.log" 2>&1 &
    background[$1]=$!
}
finish() {
    wait "${background[$1]}" || echo "FAILED $1 was interrupted" >> "$logs/stages"
    cat "$logs/$1.log"
}

# Copies of one test would discover each other over mDNS, so tests in the background get their own network.
isolated() {
    sh tests/tools/isolated.sh "$@"
}

# The simulation has no real clock, so it can use the CPU that the tests leave idle.
when_idle() {
    nice -n 19 "$@"
}

report() {
    echo "== $((SECONDS / 60)) min $((SECONDS % 60)) s in all"
    sort --stable --reverse --ignore-case --key 1,1 "$logs/stages"  # failures last
    ! grep --quiet ^FAILED "$logs/stages"
}
