# Single agents with imports that were killed halfway. Needs `packed.sh`.

# interrupt_import SET ARGS..: imports 64 long lines of a topic's export, and kills the command after its first records.
interrupt_import() {
    local set=$1 number imported; shift
    for number in $(seq 0 63); do
        printf '{"stream":"bulk","headers":{"kafka.key":"k%s"},"partition":%s,"partitions":2,"value":"%0200000d"}\n' "$number" $((number / 3 % 2)) "$number"
    done >"$work/input.ndjson"
    gzip -9n <"$work/input.ndjson" >"$out/input.ndjson.gz"
    "$program" --addr "$(addr "$set" a)" --certs "$work/$set/pki/admin" import "$work/input.ndjson" "$@" >/dev/null 2>&1 &
    pids[import]=$!
    # A record shows on the disk sooner than a command could report it.
    until grep -rqs 0000000000000001 --include '*.wal' "$work/$set/a"; do :; done
    stop KILL import
    imported=$(admin "$set" a tail --stream bulk --read linear --format json "$@" | wc -l)
    ((imported > 0 && imported < 64)) || { echo "the import has appended $imported of 64 records; try again" >&2; exit 1; }
    echo "$imported" >"$out/imported"
}

# ---- unhashed: feature level 4 stores how many lines were read, and no hash of them ----
mkdir "$out"; begin unhashed
start unhashed a --bootstrap --feature-level-max 4
again has_level 4
printf '1\n2\n' | admin unhashed a append - --id log --stream small >/dev/null
printf '{"stream":"small","value":"a%s"}\n' 1 2 >"$out/complete.ndjson"
admin unhashed a import "$out/complete.ndjson" >/dev/null
interrupt_import unhashed
stop KILL a
pack unhashed a

# ---- partitioned: this release keeps the partitions that the lines name ----
# ---- verbatim: 0.1.4 ignores them when it chooses a shard, and includes them when it hashes a line ----
import_into_topic() {
    mkdir "$out"; begin "$1"
    start "$1" a --bootstrap
    again admin "$1" a topic create copy --shards 2
    interrupt_import "$1" --topic copy
    stop KILL a
    pack "$1" a
}
import_into_topic partitioned
program=$("$root/.ci/released" c55d2386) import_into_topic verbatim
