# The steps that the releases from c55d2386 on share, in addition to `fenced.sh`: everything that feature level 12 stores.

# shellcheck source=/dev/null
. "$here/directories/fenced.sh"

start_and_fill_level_12() {
    start_and_fill_level_11

    kafka_admin create deleted 2
    kafka_admin delete deleted
    again kafka_admin commit clicks noted 1 'a note'
    on kafka config --set topics=own --set partitions=2 --set group_expiry=$lifetime --yes >/dev/null
    # This topic keeps its producer's timestamps.
    kafka_admin create stamped 1
    fill_partition stamped 0

    on topic create prices --shards 1 --compact --min-lag 0s --tombstone-retention $lifetime >/dev/null
    printf '%s\n' apples:3 pears:4 apples:5 plums:6 | on append - --topic prices --key-separator : >/dev/null
    on append --topic prices --key pears --tombstone >/dev/null
    on topic compact prices --wait >/dev/null
    on consume pricer --topic prices -o start -n 1 >/dev/null
    on append 7 --topic prices --key plums >/dev/null
    on tail --topic prices -o start --read linear --format json >"$out/prices.ndjson"

    on grant billing write --service billing- >/dev/null
    at b service add mailer --id mailer-1 --label eu --meta version=2 --check beat=ttl:1h >/dev/null
    at b service add gone :9000 --no-check >/dev/null
    at b service remove gone >/dev/null
    # Changes are appended to a file of facts above 4 KiB.
    for number in $(seq 1 20); do on facts set "fact$number" "$(printf '%0250d' "$number")" >/dev/null; done
}
