# The data directories of commit 752f031. `../make-directories` runs this, and defines the functions.

# ---- operated: every kind of entry, every command of the registry, tags, settings, checkpoints ----
begin operated
start operated a --bootstrap --tag zone=z1
for name in b c d e f; do start operated "$name" --join "$(addr operated a)"; done
at a members --wait voters=5 >/dev/null
at a append '{"total": 42.5}' --stream orders --key alice --type order.created -H a=1 -H b=x=y --correlation c-1 >/dev/null
printf 'one\n two \n\nf\xfcnf\n' | at b append - --batch 2 --stream lines >/dev/null
at a autopilot config --set replace_after=5m --set zone_tag=rack >/dev/null
at b tags --set rack=r2 --set room=7 >/dev/null
again at a drain c
at a append 'while c is drained' >/dev/null
at a drain --undo c >/dev/null
again at a demote e --allow-even
again at a remove f
again at a promote e --allow-even
at a promote e --undo >/dev/null
again at e leave
stop KILL d
at a members --wait d=failed >/dev/null
again at a forget d
at a transfer b >/dev/null
at c append 'after a transfer' --key bob >/dev/null
stop KILL b
again at a append 'after a leader was killed'
start operated b
at a members --wait voters=3 >/dev/null
again at a promote b
again at a drain c
at b append 'the last one' >/dev/null
expect a
mkdir "$work/told"
at a autopilot config --format json >"$work/told/settings.json"
at a members --format json >"$work/told/members.json"
stop TERM a b c e f
keep operated a b c
mv "$work/told"/*.json "$here/directories/operated"

# ---- together: founded by three at once, and all killed while somebody appends ----
begin together
for name in a b c; do q certs issue agent "$name" --out "$work/together/pki" >/dev/null; done
start together a --expect 3
for name in b c; do start together "$name" --expect 3 --join "$(addr together a)"; done
at a members --wait voters=3 >/dev/null
for n in 1 2 3 4 5 6; do seq $((n * 10)) $((n * 10 + 3)) | at a append - --batch 4 --stream numbers >/dev/null; done
expect b
cp "$work/expected" "$work/before"
stop KILL a b c
keep together a b c

# ---- damaged: the same three; a bit of one log has flipped, and its agent has started once since ----
cp -r "$work/together" "$work/damaged"
dump=$(q log dump --data "$work/damaged/a" --entries --format json | grep '"entry":"records"' | sed -n 4p)
file=$work/damaged/a/log/$(sed 's/.*"file":"\([^"]*\)".*/\1/' <<<"$dump")
at=$(($(sed 's/.*"at":\([0-9]*\).*/\1/' <<<"$dump") + 130))
perl -e 'open F, "+<", $ARGV[0]; seek F, $ARGV[1], 0; read F, $b, 1; seek F, $ARGV[1], 0; print F $b ^ "\x10"' "$file" "$at"
start damaged a --expect 3
at a status --format json | grep -q '"damaged":\[{' || { echo "the damage was not noticed" >&2; exit 1; }
stop KILL a
cp "$work/before" "$work/expected"
keep damaged a b c

# ---- recovered: one of those, gone on alone ----
mkdir -p "$work/recovered"; cp -r "$work/together/pki" "$work/recovered/pki"; cp -r "$work/together/b" "$work/recovered/b"
log=$(q log dump --data "$work/recovered/b" --format json | sed -n 's/.*"log_id":"\([^"]*\)".*/\1/p' | head -1)
q recover --data "$work/recovered/b" --confirm "$log" >/dev/null
start recovered b
at b append 'alone' --stream numbers >/dev/null
expect b
stop TERM b
keep recovered b
