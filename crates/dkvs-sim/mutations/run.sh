#!/usr/bin/env bash
# Plants all bugs of this directory in one copy of the source, each behind a switch. Then it turns on one at a time, and
# runs seeds until the checker with its name fails.
#
#     crates/dkvs-sim/mutations/run.sh [CHECKER...]    all bugs, or the named ones
#     crates/dkvs-sim/mutations/run.sh --check         only checks that all patches still apply
#
# If SEEDS (default 1,000) seeds pass, the bug is missed, and the exit status is 1.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
export CARGO_TARGET_DIR="${MUTATIONS_TARGET_DIR:-$PWD/target/mutations}"
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
# New times, so that Cargo takes no result of an earlier run.
git ls-files -z --cached --others --exclude-standard | tar --null --files-from=- -cf - | tar -C "$copy" --touch -xf -
cd "$copy"
git init -q .

all=()
for patch in "$here"/*.patch; do
    bug=$(basename "$patch" .patch)
    all+=("$bug")
    is_on="std::sync::LazyLock::new(|| std::env::var(\"BUG\").as_deref() == Ok(\"$bug\"))"
    sed "s/PLANTED/({ static IS_ON: std::sync::LazyLock<bool> = $is_on; *IS_ON })/g" "$patch" | git apply ||
        { echo "$patch no longer applies." >&2 && exit 1; }
done
if [ "${1:-}" = --check ]; then exit; fi
RUSTFLAGS=-Awarnings cargo build --quiet --package dkvs-sim --profile test --config .ci/optimized.toml

missed=0
for bug in "${@:-${all[@]}}"; do
    read -ra flags <<<"$(sed -n 's/^Flags: //p' "$here/$bug.patch")"
    start=$SECONDS
    exec 3< <(BUG=$bug exec "$CARGO_TARGET_DIR/debug/dkvs-sim" --seed 1 --seeds "${SEEDS:-1000}" "${flags[@]}" --jobs 2 2>/dev/null)
    found=missed
    while read -r first second _ <&3; do
        [ "$first" != seed ] || seed=${second%:}
        if [ "$first" = "${bug%%.*}:" ]; then
            found="caught by seed $seed"
            break
        fi
    done
    kill $! 2>/dev/null || true
    echo "$bug: $found, after $((SECONDS - start)) s"
    [ "$found" != missed ] || missed=1
done
exit $missed
