#!/bin/sh
# Creates the cluster in the volume of agent n1, and writes the tokens for the other agents and the application.
set -eu

chown 7373:7373 /var/lib/quorate /others/n2 /others/n3 /join /app
chmod 700 /var/lib/quorate /others/n2 /others/n3 /join

# The other agents' volumes prevent a second cluster even if both n1's volume and the join token are lost.
if [ -s /join/token ] || [ -e /others/n2/log ] || [ -e /others/n3/log ]; then
    echo "the cluster exists"
    exit
fi

# shellcheck disable=SC2016 # the inner shell expands $!
exec setpriv --reuid 7373 --regid 7373 --clear-groups sh -euc '
    quorate agent --init --name n1 --data /var/lib/quorate --log warn &
    export QUORATE_TIMEOUT=60s
    quorate ca names --add quorate
    quorate ca show > /app/ca.pem
    quorate token create api shop/app --role append --ttl 365d > /app/token
    # The join token is written last, so that an interrupted setup runs again.
    sync /app/ca.pem /app/token
    quorate token create agent --uses 100 --ttl 3650d > /join/token
    sync /join/token
    kill $!
    wait $!
    echo "created the cluster"
'
