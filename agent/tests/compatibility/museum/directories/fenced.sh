# The steps that the releases from e4e76a3a on share, in addition to `kafka.sh`: everything that feature level 11 stores. Needs Python.

# shellcheck source=/dev/null
. "$here/directories/kafka.sh"

# kafka_admin REQUEST ARGS..: sends a request that kcat lacks.
kafka_admin() { python3 "$here/directories/kafka_admin.py" "$broker" "$work/kafka-admin" "$@"; }

start_and_fill_level_11() {
    build_machines sum nested
    start_agents --kafka 0
    # The later steps pin their records, so the trim comes first.
    on append deleted --stream trimmed >/dev/null
    again on log trim --before end --yes
    fill
    # The log remembers the offsets of each producer's last five batches.
    fill_level_10 -X batch.num.messages=1

    on ca names --add quorate.example.com >/dev/null 2>&1
    on append poison --stream jobs >/dev/null
    on consume runner -o start --stream jobs --exec false --dead-letter failed --until-end >/dev/null 2>&1

    on token create api kafka-admin --role admin --ttl $lifetime 2>/dev/null >"$work/kafka-admin"
    kafka_admin create empty 1
    kafka_admin create shop.public.Orders 2
    fill_partition shop.public.Orders 1 -X batch.num.messages=1
}
