# The data directories, backups and export of commit b22d19c. `../make-directories` runs this, and defines the functions.

# shellcheck source=/dev/null
. "$here/directories/packed.sh"

# ---- trimmed: everything that feature levels 3 and 4 store ----
mkdir "$out"; begin trimmed
on() { admin trimmed "$@"; }
start trimmed a --bootstrap --event-handler "record:jobs=cat >>$work/handled"
for name in b c; do start trimmed "$name" --join "$(addr trimmed a)"; done
at a members --wait voters=3 >/dev/null
on a append early --id early --stream orders >/dev/null
seq 1 4 | on a append - --id feed --stream feed >/dev/null
on a append '{"total": 42.5}' --stream payments --key alice --type paid -H a=1 -H a=2 --correlation c-1 >/dev/null
printf 'two\nf\xfcnf\n' | on a append - --stream payments >/dev/null
on a export "$out/export.ndjson" --stream payments >/dev/null
on a consume stranded -o start --stream feed -n 1 >/dev/null
# The log of c ends before the trim, so it starts a new one.
stop TERM c
on a append 'while c is down' --stream orders >/dev/null
on a log trim --before end --yes >/dev/null
on a append 'after a trim' --stream orders >/dev/null
on a log trim --before end --yes >/dev/null
for name in a b; do again grep -q 'the log on this disk begins' "$work/trimmed/$name.log"; done
start trimmed c
on a import "$out/export.ndjson" >/dev/null
seq 1 8 | on a append - --id feed --stream feed >/dev/null
on a consume billing -o start --stream payments -n 1 >/dev/null
on a consume audit -o start -n 4 --hold-back >/dev/null
on a append done --stream jobs >/dev/null
again grep -q done "$work/handled"
on a backup "$out/full.backup" >/dev/null
on a append late --id late --stream orders >/dev/null
seq 1 3 | on a append - --stream sessions >/dev/null
on a stream keep sessions --records 1 --yes >/dev/null
on a log keep --records 5000000 --bytes 1GiB --yes >/dev/null
on a log remember --ids 48h --producers 72h >/dev/null
on b facts set maintenance 'window 77' >/dev/null
for name in a b c; do again grep -q maintenance "$work/trimmed/$name/facts.json"; done
# The handler of a does not see the last job.
stop TERM a
again on b append waiting --stream jobs --id waiting
on b backup "$out/more.backup" --since "$out/full.backup" >/dev/null
on c tail --read linear --format json >"$out/expected.ndjson"
for what in 'consumer list' 'stream list' 'log keep' 'log remember' facts; do
    # shellcheck disable=SC2086 # a command and its subcommand
    on b $what --format json >"$out/${what// /-}.json"
done
stop KILL b c
pack trimmed a b c

# ---- indexed: one agent with an index by stream, which takes 32 MiB of log ----
mkdir "$out"; begin indexed
start indexed a --bootstrap
for n in $(seq 1 36); do
    head -c 1000000 /dev/zero | admin indexed a append - --stream bulk >/dev/null 2>&1
    if ((n % 12 == 5)); then admin indexed a append "rare $n" --stream rare >/dev/null; fi
done
admin indexed a tail --stream rare --read linear --format json >"$out/expected.ndjson"
again compgen -G "$work/indexed/a/streams/*.streams"
stop TERM a
pack indexed a
