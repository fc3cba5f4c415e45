# The steps that the releases from 9d7fa16c on share: a cluster with its own authority, and everything that feature levels 5 to 9 store.

own=$work/own out=$work/out
mkdir "$own" "$out"
# The certificates and the API token must outlast the fixture.
lifetime=3650d

# build_machines MODULE..: only a program can create a state machine.
build_machines() {
    local module files=()
    for module in "$@"; do files+=("$here/directories/$module.rs"); done
    build_recorder machines "${files[@]}" <<<"fn main() { $(printf '%s::create().unwrap(); ' "$@") }"
}
# member NAME ARGS..: an agent without --certs.
member() {
    local name=$1; shift
    "$program" agent --bind 127.0.0.1:0 --name "$name" --data "$own/$name" "$@" 2>>"$work/$name.log" &
    pids[$name]=$!
    again at "$name" status
}
# login DIR NAME ROLE
login() {
    QUORATE_TOKEN=$(at a token create client "$2" --role "$3" --cert-ttl $lifetime 2>/dev/null) \
        q login --addr "$seed" --certs "$own/$1" >/dev/null 2>&1
}
on() { q --addr "$seed" --certs "$own/admin" --timeout 60s "$@"; }

# start_agents [ARGS..]: starts the agents a, b and c, of which a gets ARGS.
start_agents() {
    member a --init --cert-ttl $lifetime "$@"
    seed=$(at a members a --format json | sed 's/.*"addr":"\([^"]*\)".*/\1/')
    again at a log keep
    for name in b c; do QUORATE_TOKEN=$(at a token create agent 2>/dev/null) member "$name" --join "$seed"; done
    at a members --wait voters=3 >/dev/null
    login admin admin admin
}

fill() {
    login billing billing/worker append
    login gone gone read
    on token create api dashboard --role read --ttl $lifetime 2>/dev/null >"$own/api-token"
    on grant billing read --stream shop/orders >/dev/null
    on revoke gone --yes >/dev/null
    on access share 40% >/dev/null

    seq 1 3 | on append - --id feed --stream shop/orders >/dev/null
    on append hidden --stream secret >/dev/null
    on view sqlite --url "$own/view.db" --name orders --stream shop/orders --pin --until-end >/dev/null
    on kv put app/colour blue --id paint >/dev/null
    on kv put app/gone x >/dev/null
    on kv delete app/gone >/dev/null
    on kv put colour blau --store other >/dev/null
    on kv limit 100MiB >/dev/null
    QUORATE_ADDR=$seed QUORATE_CERTS=$own/admin "$work/machines"

    on topic create orders --shards 2 >/dev/null
    printf 'k%s:%s\n' 1 1 2 2 3 3 4 4 5 5 6 6 | on append - --topic orders --key-separator : >/dev/null
    on consume mailer --topic orders -o start --until-end >/dev/null
    on append late --topic orders --key k1 --id late >/dev/null
}

# back_up_and_record [COMMAND..]: also saves the output of these commands. The process `holder` then holds a lock.
back_up_and_record() {
    local what
    on backup "$own/backup" --all >/dev/null
    "$program" --addr "$seed" --certs "$own/admin" lock job --ttl 24h --value holder -- sh -c "touch $work/held; exec sleep 600" &
    pids[holder]=$!
    again test -e "$work/held"
    on tail --read linear --format json >"$out/expected.ndjson"
    on tail --topic orders --read linear --format json >"$out/topic.ndjson"
    for what in 'kv list' 'kv limit' locks 'machine list' 'log pins' 'access list' 'access share' 'ca show' "$@"; do
        # shellcheck disable=SC2086 # a command and its subcommand
        on $what --format json >"$out/${what//[ :]/-}.json"
    done
}

# pack SET: the directories as one archive, with the files in $out.
pack() {
    local to=$here/directories/$1
    q certs inspect "$own/admin" --format json | sed 's/.*"cluster":"\([^"]*\)".*/\1/' >"$out/cluster"
    q log dump --data "$own/a" --entries --format json >"$out/a.dump.ndjson"
    # The ballast holds no data and cannot be compressed.
    (cd "$own" && tar -c --exclude 'ballast.*' --owner 0 --group 0 --numeric-owner --sort name -- *) | gzip -9 >"$out/data.tar.gz"
    rm -rf "$to"; mv "$out" "$to"; chmod 644 "$to"/*
}
