#!/usr/bin/env bash
# Plants each bug of this directory in a copy of the source, and runs seeds until the checker with its name fails.
#
#     crates/dkvs-sim/mutations/run.sh [CHECKER...]    all bugs, or the named ones
#     crates/dkvs-sim/mutations/run.sh --check         only checks that every patch still applies
#
# If SEEDS (default 1,000) seeds pass, the bug is missed, and the exit status is 1.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
if [ "${1:-}" = --check ]; then
    for patch in "$here"/*.patch; do git apply --check "$patch"; done
    exit
fi
checkers=("$@")
if [ $# -eq 0 ]; then
    for patch in "$here"/*.patch; do checkers+=("$(basename "$patch" .patch)"); done
fi
export CARGO_TARGET_DIR="${MUTATIONS_TARGET_DIR:-$PWD/target/mutations}"
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
# New times, so that Cargo takes no result of an earlier run.
git ls-files -z --cached --others --exclude-standard | tar --null --files-from=- -cf - | tar -C "$copy" --touch -xf -
cd "$copy"
git init -q .

missed=0
for checker in "${checkers[@]}"; do
    git apply "$here/$checker.patch"
    # Most bugs show within a few seeds, so a quick build is worth more than a quick simulator.
    cargo build --quiet --package dkvs-sim --profile test
    read -ra flags <<<"$(sed -n 's/^Flags: //p' "$here/$checker.patch")"
    exec 3< <(exec "$CARGO_TARGET_DIR/debug/dkvs-sim" --seed 1 --seeds "${SEEDS:-1000}" "${flags[@]}" --jobs 2 2>/dev/null)
    found=missed
    while read -r first second _ <&3; do
        [ "$first" != seed ] || seed=${second%:}
        if [ "$first" = "${checker%%.*}:" ]; then
            found="caught by seed $seed"
            break
        fi
    done
    kill $! 2>/dev/null || true
    echo "$checker: $found"
    [ "$found" != missed ] || missed=1
    git apply --reverse "$here/$checker.patch"
done
exit $missed
