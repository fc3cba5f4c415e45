# One agent whose feature level rises from 2 to 4, with a record and a backup at each level. Needs `packed.sh`.

mkdir "$out"; begin stepped
has_level() { at a autopilot state --format json | grep -q "\"feature_level\":$1,"; }
since=()
for level in 2 3 4; do
    start stepped a --bootstrap --feature-level-max $level
    again has_level $level
    admin stepped a append $level >/dev/null
    admin stepped a backup "$out/level-$level.backup" "${since[@]}" >/dev/null
    since=(--since "$out/level-$level.backup")
    admin stepped a tail --read linear --format json >"$out/expected.ndjson"
    stop KILL a
done
pack stepped a
