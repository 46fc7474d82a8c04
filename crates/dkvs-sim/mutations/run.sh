#!/usr/bin/env bash
# Plants the bugs of this directory in a copy of the source, one at a time. The simulator looks for each, or the test
# that the patch names.
#
#     crates/dkvs-sim/mutations/run.sh [NAME...]       plants all bugs, or the named ones
#     crates/dkvs-sim/mutations/run.sh --check         only checks that every patch still applies
#
# For each bug, prints a row for the table in README.md: name, number of seeds, invariant. Seeds count up from
# FIRST (default 1). If SEEDS (default 3000) seeds pass, the bug is missed, and the exit status is 1. Servers come and
# go in the runs for bugs whose names begin with change-.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$(cd "$here/../../.." && pwd)
if [ "${1:-}" = --check ]; then
    cd "$top"
    for patch in "$here"/*.patch; do git apply --check "$patch"; done
    exit
fi
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
export CARGO_TARGET_DIR="${MUTATIONS_TARGET_DIR:-$top/target/mutations}"
# Each build runs for a few seconds only, so build fast.
export CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_PROFILE_RELEASE_INCREMENTAL=true

(cd "$top" && git ls-files -z --cached --others --exclude-standard | tar --null --files-from=- -cf -) | tar -C "$copy" -xf -
cd "$copy"
git init -q .
git add --all
# Cargo must not reuse the results of an earlier run, so make all sources newer.
find . -name '*.rs' -exec touch {} +

names=("$@")
if [ ${#names[@]} -eq 0 ]; then
    for patch in "$here"/*.patch; do names+=("$(basename "$patch" .patch)"); done
fi

missed=0
for name in "${names[@]}"; do
    git apply "$here/$name.patch"
    read -ra test <<<"$(sed -n 's/^Found by: cargo test //p' "$here/$name.patch")"
    if [ ${#test[@]} -gt 0 ]; then
        cargo test --quiet --no-run "${test[@]}"
        found=$(cargo test "${test[@]}" 2>&1 | sed -n 's/^test \(.*\) \.\.\. FAILED$/test | \1/p' || true)
    else
        cargo build --quiet --release --package dkvs-sim
        changes=()
        case $name in change-*) changes=(--changes) ;; esac
        found=$("$CARGO_TARGET_DIR/release/dkvs-sim" --seed "${FIRST:-1}" --seeds "${SEEDS:-3000}" --jobs "${JOBS:-2}" "${changes[@]}" --until-failure |
            sed -n 's/^first failure after \([0-9]*\) seeds: \(.*\)$/\1 | \2/p' || true)
    fi
    printf '| %s | %s |\n' "$name" "${found:-missed}"
    [ -n "$found" ] || missed=1
    git checkout --quiet -- .
done
exit $missed
