# A cluster that was founded with cluster tokens: everything in `compacted.sh`, and everything that feature level 13 stores.

# shellcheck source=/dev/null
. "$here/directories/compacted.sh"

# Replaces the function of `own.sh`, whose first agent has --init.
start_agents() {
    local founder=(--token-file "$own/servers.token" --expect 3 --cert-ttl "$lifetime")
    q token generate >"$own/servers.token" 2>/dev/null
    q token generate --light 2>/dev/null | tee -a "$own/servers.token" >"$own/light.token"
    member a "${founder[@]}" "$@"
    seed=$(grep -om 1 'listens on [0-9.:]*[0-9]' "$work/a.log" | cut -d ' ' -f 3)
    for name in b c; do member "$name" "${founder[@]}" --join "$seed"; done
    again at a members --wait voters=3
    again at a log keep
    login admin admin admin
}

start_and_fill_level_12

member web --token-file "$own/light.token" --join "$seed"
again at a members --wait web=light
again at web service add shop :8080 --id shop-1 --check beat=ttl:1h
kafka_admin create tuned 2 max.message.bytes=500000 segment.ms=3600000
on topic alter prices --max-lag 30d >/dev/null
on append long --stream headers -H "trace=$(printf '%018000d' 7)" >/dev/null
# A second start leaves a longer record of starts on every disk.
stop TERM web
member web --token-file "$own/light.token" --join "$seed"
stop KILL web
stop_and_pack light 'ca names' 'kafka config' facts
