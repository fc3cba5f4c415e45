# One agent, and the dump of a PostgreSQL database with a view of a stream and one of a topic. Needs `packed.sh` and PostgreSQL.

# PostgreSQL refuses to run as root.
as_owner() { if [ "$(id -u)" = 0 ]; then runuser -u postgres -- "$@"; else "$@"; fi; }
server=$(as_owner mktemp -d)
(cd "$server" && as_owner initdb -D data -U postgres -A trust -E UTF8 --no-locale >/dev/null)
(cd "$server" && as_owner pg_ctl -D data -l log -o "-h '' -k $server" start >/dev/null)
pids[postgres]=$(head -n 1 "$server/data/postmaster.pid")
url="postgres://postgres@/postgres?host=$server"

mkdir "$out"; begin postgres
start postgres a --bootstrap
again admin postgres a topic create visits --shards 2
admin postgres a append '{"total": 42.5}' --stream orders --key alice --type paid -H a=1 >/dev/null
printf 'two\nf\xfcnf\n' | admin postgres a append - --stream orders >/dev/null
printf 'k%s:%s\n' 1 1 2 2 3 3 4 4 | admin postgres a append - --topic visits --key-separator : >/dev/null
admin postgres a view postgres --url "$url" --name orders --stream orders --pin --until-end >/dev/null
admin postgres a view postgres --url "$url" --name visits --topic visits --until-end >/dev/null
admin postgres a tail --read linear --format json >"$out/expected.ndjson"
# The tests send the dump as one query, so it can have no commands for psql.
pg_dump -h "$server" -U postgres --inserts --no-owner postgres | grep -v -e '^\\' -e '^--' -e '^$' >"$out/views.sql"
(cd "$server" && as_owner pg_ctl -D data stop >/dev/null)
unset 'pids[postgres]'
rm -r "$server"
stop TERM a
pack postgres a
