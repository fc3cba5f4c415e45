# The data directories and the backup of commit 9d7fa16c. `../make-directories` runs this, and defines the functions.

# shellcheck source=/dev/null
. "$here/directories/own.sh"
build_machines sum
start_agents
fill
back_up_and_record
stop KILL holder a b c
pack own
