#!/bin/sh
# Maintains a list of the live members whose role is "web".
# Handles member-join, member-update, member-leave and member-failed.
list=${LIST:-/tmp/web-servers}
touch "$list"
while IFS="$(printf '\t')" read -r name address role tags; do
    # The member may have had the role before this event, so its line is always removed first.
    grep -v "^$name " "$list" >"$list.new"
    case "$SERF_EVENT $role" in
    "member-join web" | "member-update web") echo "$name $address" >>"$list.new" ;;
    esac
    mv "$list.new" "$list"
done
