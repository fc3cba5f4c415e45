# The steps that the releases from 39347720 on share, in addition to `own.sh`: everything that feature level 10 stores. Needs kcat.

# shellcheck source=/dev/null
. "$here/directories/own.sh"

kafka() {
    kcat -b "$broker" -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=token \
        -X "sasl.password=$(cat "$own/kafka-token")" -Z "$@"
}

# fill_partition TOPIC INDEX [ARGS..]: the idempotent producer gets ARGS.
fill_partition() {
    local topic=$1 index=$2; shift 2
    # A native key, a key with a space, a binary key, and a null value. The headers are text, binary and null.
    printf 'k1:one\nk 2:two\n\xff:three\nk4:\n' |
        kafka -P -t "$topic" -p "$index" -K : -H plain=Zoë -H $'binary=\xfe' -H null -X enable.idempotence=true -d eos "$@" 2>"$work/producer"
    grep -om 1 'Acquired PID{Id:[0-9]*' "$work/producer" | cut -d : -f 2 >"$out/$topic.producer"
    kafka -G billing -X auto.offset.reset=earliest -e -q "$topic" >/dev/null
    # The group has not read this record, which has neither a key nor headers.
    echo late | kafka -P -t "$topic" -p "$index"
    kafka -C -t "$topic" -p "$index" -e -q -f '%o %T %k %s %h\n' >"$out/$topic.kcat"
}

# fill_level_10 [ARGS..]: the idempotent producers get ARGS. The agent a must serve Kafka clients.
fill_level_10() {
    on autopilot config --set replace_urgent_after=3m >/dev/null
    login stolen stolen read
    on revoke --cert "$own/stolen" --yes >/dev/null
    # The owner of this consumer is killed with the agents.
    "$program" --addr "$seed" --certs "$own/admin" consume leased -o start --stream secret --lease 1h >"$work/leased" &
    pids[owner]=$!
    again grep -q hidden "$work/leased"

    on token create api kafka --role append --ttl $lifetime 2>/dev/null >"$own/kafka-token"
    on topic create visits --shards 2 >/dev/null
    broker=$(at a members a --format json | sed 's/.*"quorate.kafka":"\([^"]*\)".*/\1/')
    # A stream of the main log, and the second shard of a topic.
    fill_partition clicks 0 "$@"
    fill_partition visits 1 "$@"
}

# stop_and_pack SET [COMMAND..]: also saves the output of these commands.
stop_and_pack() {
    local set=$1; shift
    back_up_and_record 'autopilot config' 'consumer show leased' 'consumer show billing:clicks' "$@"
    stop KILL holder owner a b
    # An agent that stops cleanly saves a checkpoint, which has the sections of the release's feature level.
    stop TERM c
    pack "$set"
}
