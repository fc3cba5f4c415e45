# The functions for packed fixtures whose certificates come from an outside authority.

# admin SET NAME ARGS..: a command with the client certificate `admin`, to which its ids and producers belong.
admin() {
    local set=$1 name=$2; shift 2
    [ -d "$work/$set/pki/admin" ] || q certs issue client admin --role admin --out "$work/$set/pki" >/dev/null 2>&1
    q --addr "$(addr "$set" "$name")" --certs "$work/$set/pki/admin" --timeout 60s "$@"
}
# pack SET NAME..: the directories as one archive, with the files in $out. The ballast holds no data and cannot be compressed.
pack() {
    local set=$1 name to=$here/directories/$1; shift
    q certs inspect "$work/$set/pki/$1" --format json | sed 's/.*"cluster":"\([^"]*\)".*/\1/' >"$out/cluster"
    for name in "$@"; do q log dump --data "$work/$set/$name" --entries --format json >"$out/$name.dump.ndjson"; done
    tar -c -C "$work/$set" --exclude 'ballast.*' --owner 0 --group 0 --numeric-owner --sort name "$@" | gzip -9 >"$out/data.tar.gz"
    rm -rf "$to"; mv "$out" "$to"; chmod 644 "$to"/*
}
out=$work/out
