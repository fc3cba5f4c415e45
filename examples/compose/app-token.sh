#!/bin/sh
# Writes what the application needs to reach the cluster: the authority's certificate, and a new API token.
set -eu
export QUORATE_TIMEOUT=10m

quorate members --wait leader
quorate ca names --add quorate
quorate ca show > /app/ca.new
quorate token create api shop/app --role append --ttl 365d > /app/token.new
# The application runs as another user. Only its container and this one mount the volume.
chmod 644 /app/token.new
# The application may be reading the files. The token is last, because an interrupted first run is repeated without it.
sync /app/ca.new /app/token.new
mv /app/ca.new /app/ca.pem
mv /app/token.new /app/token
