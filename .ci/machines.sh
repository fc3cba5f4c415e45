# Functions for scripts in which network namespaces on one bridge stand in for the machines 10.73.0.1 to 10.73.0.4.

# isolated SECONDS COMMAND..: runs the command in namespaces of its own, which end with it.
isolated() {
    local seconds=$1 user=(); shift
    command -v ip >/dev/null || { apt-get update -qq && apt-get install -y -qq iproute2; }
    [ "$(id -u)" = 0 ] || user=(--map-root-user)
    timeout "$seconds" unshare "${user[@]}" --net --mount --pid --fork --kill-child --mount-proc "$@"
}

# The lines of the pages' sections that are commands, each with the machines that it is typed on ("here" for none of them).
commands_of() {
    awk '/^## /{on=0} /^## (Three machines|Replace or remove a machine|Quick start)/{on=1}
        on && /^```sh/{block=1; where="here"; next} /^```/{block=0}
        on && block && /^# on 10/{where=$0; gsub(/# on |,|and /, "", where); next}
        on && block && /^# on /{where="here"; next}
        on && block && NF {print where "\t" $0}' "$@"
}

# Creates the network, and enters the temporary directory $home. Call it only within `isolated`.
create_machines() {
    home=$(mktemp -d)
    trap 'rm -rf "$home"' EXIT
    cd "$home"
    mount -t tmpfs none /run
    ip link set lo up
    ip link add bridge0 type bridge && ip link set bridge0 up
    ip addr add 10.73.0.254/24 dev bridge0
    for n in 1 2 3 4; do
        ip netns add "m$n"
        ip link add "v$n" type veth peer name eth0 netns "m$n"
        ip link set "v$n" master bridge0 up
        ip -n "m$n" addr add "10.73.0.$n/24" dev eth0
        ip -n "m$n" link set eth0 up
        ip -n "m$n" link set lo up
    done
}

declare -A pid
start() { # machine, command line
    local n=${1##*.}
    ip netns exec "m$n" unshare --mount --uts sh -c "hostname n$n; mount -t tmpfs none /var/lib; mount -t tmpfs none /run; exec env $2" \
        </dev/null >>"$home/m$n.log" 2>&1 &
    pid[$n]=$!
    # Commands for this machine need its own /run.
    for try in $(seq 600); do [ "$(cat "/proc/$!/comm")" = quorate ] && break; sleep 0.05; done
}
# Types a command on a machine, beside the agent that runs there.
on() { local n=$1; shift; nsenter --target "${pid[$n]}" --mount --net "$@" </dev/null; }
fail() { echo "FAILED: $*"; tail -n 30 "$home"/m*.log; exit 1; }
